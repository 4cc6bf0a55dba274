//! TLS to a real PostgreSQL server.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::{env, fs, thread};

use seriatim_kit::{Certificates, Port};
use seriatim_kv::Durability::Process;
use seriatim_kv::store::postgres::query_rows;
use seriatim_kv::{PostgresStore, StoreError};

use super::{assert_refused, connect, put, read};
use crate::shared::partitions::{create, entry, pointers};
use crate::support::postgres::Server;

const RULES: &str = "host all either all trust\nhostssl all secure all trust\nhostnossl all plain all trust
hostssl all scram all scram-sha-256\nhostssl all tester all cert";

const FURTHER_FILES: &str = include_str!("postgres_tls.sh");

struct Harness {
    server: Server,
    port: Port,
    files: Certificates,
}

impl Harness {
    fn start() -> Harness {
        Harness::with("")
    }

    /// Also makes a further set of the script's files.
    fn with(set: &str) -> Harness {
        let files = Certificates::new().unwrap();
        seriatim_kit::installed("openssl", "openssl");
        let made =
            Command::new("sh").args(["-c", FURTHER_FILES, "sh", set]).current_dir(files.directory()).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        Harness::serving(files)
    }

    /// Starts a server, which takes a copy of the files.
    fn serving(files: Certificates) -> Harness {
        let port = Port::reserve().unwrap();
        let server = Server::with_tls(port.address().port(), &files, RULES);
        let roles = ["either", "secure", "plain", "scram"];
        server.run(&roles.map(|role| format!("CREATE ROLE {role} SUPERUSER LOGIN PASSWORD 'hunter2';")).concat());
        Harness { server, port, files }
    }

    /// In `options`, a `~` stands for the directory of the certificates.
    fn address(&self, role: &str, options: &str) -> String {
        let options = options.replace('~', &self.files.directory().to_string_lossy());
        format!(
            "postgres://{role}:hunter2@localhost:{}/postgres?hostaddr=127.0.0.1&{options}",
            self.port.address().port()
        )
    }

    /// Gives the server the certificate `NAME.pem`, with this key.
    fn present(&self, name: &str, key: &str) {
        self.server.set("ssl_key_file", key);
        self.server.set("ssl_cert_file", &format!("{name}.pem"));
    }

    /// Has the server present `NAME.pem`, and connects to `host` with `verify-full` and the CA file `CA.pem`.
    fn verify(&self, name: &str, ca: &str, host: &str) -> Result<(), StoreError> {
        println!("{name} with the CA file {ca}");
        self.present(name, "server.key");
        let address = self.address("either", &format!("sslmode=verify-full&sslrootcert=~/{ca}.pem"));
        connect(&address.replace("localhost", host), Process)
    }

    #[track_caller]
    fn has_tls(&self, role: &str, options: &str) -> bool {
        let mut rows =
            query_rows(&self.address(role, options), "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
                .unwrap();
        rows.next().unwrap().unwrap() == [Some(b"t".to_vec())]
    }

    #[track_caller]
    fn refuses(&self, role: &str, options: &str, why: &str) {
        assert_refused(connect(&self.address(role, options), Process), why);
    }
}

#[test]
fn each_sslmode_means_what_it_does_in_libpq() {
    let it = Harness::start();
    for (role, options, has_tls) in [
        ("either", "sslmode=disable", false),
        ("either", "sslmode=allow", false),
        ("secure", "sslmode=allow", true),
        ("either", "", true),
        ("plain", "sslmode=prefer", false),
        ("either", "sslmode=require", true),
        ("either", "sslmode=no-verify&sslrootcert=~/other-ca.pem", true),
        ("either", "sslmode=verify-ca&sslrootcert=~/ca.pem", true),
        ("either", "sslmode=verify-full&sslrootcert=~/ca.pem&ssl_min_protocol_version=TLSv1.3", true),
        ("scram", "sslmode=require&channel_binding=require", true),
    ] {
        assert_eq!(it.has_tls(role, options), has_tls, "{role} {options}");
    }
    it.refuses("either", "sslmode=prefer&sslrootcert=~/other-ca.pem", "unknown issuer");
    it.refuses("either", "sslmode=require&sslcrl=~/missing.crl", "have no CA file");
    it.refuses("secure", "sslmode=disable", "no encryption");
    it.refuses("plain", "sslmode=require", "SSL encryption");
    it.refuses("scram", "password=wrong", "password authentication failed");
    it.refuses("either", "sslmode=require&channel_binding=require", "authentication error");
    it.refuses("either", "sslmode=verify-ca", "name one with sslrootcert");
    it.refuses("either", "sslrootcert=~/missing.pem", "missing.pem: No such file");
    it.refuses("either", "sslmode=require&sslrootcert=~/client.key", "holds a private key, not a certificate");
    it.server.set("ssl_max_protocol_version", "TLSv1.2");
    assert!(it.has_tls("scram", "sslmode=verify-full&sslrootcert=~/ca.pem&channel_binding=require"));
    it.refuses("either", "sslmode=require&ssl_min_protocol_version=TLSv1.3", "does not offer TLS 1.3");
    it.server.set("ssl", "off");
    assert!(!it.has_tls("either", ""));
    it.refuses("either", "sslmode=require", "the server has no TLS");
    connect(&format!("{}?sslmode=verify-full", it.server.address("either")), Process).unwrap();
}

/// A connection to 0.0.0.0 reaches this machine, but does not count as one over loopback.
#[test]
fn remote_host_gets_no_login_without_verified_tls() {
    let it = Harness::start();
    let remote =
        |role: &str, options: &str| connect(&it.address(role, options).replace("127.0.0.1", "0.0.0.0"), Process);
    for options in ["", "sslmode=allow", "sslmode=prefer&sslrootcert=~/other-ca.pem"] {
        assert_refused(remote("either", options), "TLS");
    }
    assert_refused(remote("plain", "sslrootcert=~/ca.pem"), "SSL encryption");
    for options in ["sslrootcert=~/ca.pem", "sslmode=no-verify", "sslmode=disable"] {
        remote("either", options).unwrap();
    }
    it.server.set("ssl", "off");
    assert_refused(remote("either", "sslrootcert=~/ca.pem"), "the server has no TLS");
}

#[test]
fn wrong_certificate_or_host_name_is_refused() {
    let it = Harness::start();
    for mode in ["require", "verify-ca", "verify-full"] {
        it.refuses("either", &format!("sslmode={mode}&sslrootcert=~/other-ca.pem"), "unknown issuer");
    }
    let (authority, full) = ("sslmode=verify-ca&sslrootcert=~/ca.pem", "sslmode=verify-full&sslrootcert=~/ca.pem");
    // Its common name is right, but does not count beside another name.
    it.server.set("ssl_cert_file", "wrong-name.pem");
    it.refuses("either", full, "not valid for the name localhost; it names DnsName(elsewhere.test)");
    assert!(it.has_tls("either", authority));
    it.server.set("ssl_cert_file", "common-name.pem");
    assert!(it.has_tls("either", authority));
    it.present("version-1", "client.key");
    assert!(it.has_tls("scram", "sslmode=require&channel_binding=require"));
    it.present("pss", "server.key");
    assert!(it.has_tls("scram", "sslmode=verify-full&sslrootcert=~/rsa.pem&channel_binding=require"));
    for (name, why) in [
        ("below-namesake", "signature does not match"),
        ("below-client", "TLS failed"),
        ("below-constrained", "NameConstraintViolation"),
        ("expired", "expired at"),
        ("for-clients", "not for servers"),
    ] {
        it.present(name, "server.key");
        it.refuses("either", authority, why);
    }
}

#[test]
fn command_in_a_refusal_issues_a_good_certificate() {
    let it = Harness::start();
    let mut commands = BTreeSet::new();
    for (name, key, ca, why) in [
        ("version-1", "client.key", "ca", "not X.509 version 3"),
        ("common-name", "server.key", "ca", "no subject alternative name"),
        ("self-signed", "server.key", "self-signed", "marked as an authority's"),
        ("below-p521", "server.key", "p521", "P-521"),
        ("p521", "p521.key", "p521", "P-521"),
    ] {
        it.present(name, key);
        let address = it.address("either", &format!("sslmode=verify-full&sslrootcert=~/{ca}.pem"));
        let refusal = connect(&address, Process).unwrap_err().to_string();
        assert!(refusal.contains(why), "{name}: {refusal}");
        commands.insert(refusal.split('`').nth(1).expect(&refusal).replace("HOST", "localhost"));
    }
    let command = commands.pop_first().filter(|_| commands.is_empty()).expect("all name the same command");
    let alone = command.replace(" -CA ca.pem -CAkey ca.key", "").replace("new.", "alone.");
    let script = format!("{command} && {alone} && chmod 644 ./*");
    let made = Command::new("sh").args(["-c", &script]).current_dir(it.files.directory()).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let it = Harness::serving(it.files);
    for (name, ca) in [("new", "ca"), ("alone", "alone")] {
        it.present(name, &format!("{name}.key"));
        assert!(it.has_tls("scram", &format!("sslmode=verify-full&sslrootcert=~/{ca}.pem&channel_binding=require")));
    }
}

#[test]
fn trusted_certificate_issues_only_what_it_may() {
    let it = Harness::with("issuers");
    it.verify("new-self-signed", "new-self-signed", "localhost").unwrap();
    for ca in ["short", "short-link", "old-root", "usage-root"] {
        it.verify(&format!("new-by-{ca}"), ca, "localhost").unwrap();
    }
    for (issuer, ca) in [("no-authority", "no-authority"), ("below-short", "short")] {
        assert_refused(it.verify(&format!("new-by-{issuer}"), ca, "localhost"), "unknown issuer");
    }
}

#[test]
fn key_that_only_signs_certificates_is_refused() {
    let it = Harness::with("usages");
    it.verify("signer-and-server", "ca", "localhost").unwrap();
    assert_refused(it.verify("signer", "ca", "localhost"), "not for servers");
}

#[test]
fn revocation_list_counts_only_within_its_scope() {
    let it = Harness::with("scopes");
    let with = |list: &str| format!("sslmode=require&sslrootcert=~/ca.pem&sslcrl=~/{list}.crl");
    it.present("in-part-1", "server.key");
    for list in ["empty", "part-1"] {
        assert!(it.has_tls("either", &with(list)), "{list}");
    }
    for list in ["authorities", "part-2"] {
        it.refuses("either", &with(list), "no revocation list is from");
    }
    for list in ["servers", "reasons", "delta", "unknown"] {
        it.refuses("either", &with(list), "no complete list");
    }
    it.present("server", "server.key");
    it.refuses("either", &with("part-1"), "no revocation list is from");
}

#[test]
fn revoked_certificate_is_refused() {
    let it = Harness::start();
    let with = |lists: &str| format!("sslmode=require&sslrootcert=~/ca.pem&{lists}");
    assert!(it.has_tls("either", &with("sslcrl=~/empty.crl")));
    for lists in ["sslcrl=~/revoked.crl", "sslcrl=~/revoked.der", "sslcrl=~/empty.crl&sslcrldir=~"] {
        it.refuses("either", &with(lists), "is revoked");
    }
    it.refuses("either", &with("sslcrl=~/stale.crl"), "the revocation list expired at 2021");
    it.refuses("either", &with("sslcrl=~/namesake.crl"), "revocation list");
    it.refuses("either", &with("sslcrl=~/version-1.crl"), "openssl ca -gencrl");
    let empty = tempfile::tempdir().unwrap();
    it.refuses("either", &with(&format!("sslcrldir={}", empty.path().display())), "no revocation list is from");
    it.refuses("either", &with("sslcrl=~/ca.pem"), "holds no revocation list");
    it.present("unlisted", "server.key");
    assert!(it.has_tls("either", &with("sslcrl=~/revoked.crl")));
    it.present("below-middle", "server.key");
    it.refuses("either", &with("sslcrl=~/empty.crl"), "no revocation list is from");
    assert!(it.has_tls("either", &with("sslcrl=~/middle-and-empty.crl")));
    it.refuses("either", &with("sslcrl=~/middle-and-revoked.crl"), "is revoked");
    let trusting_middle = |list: &str| with(list).replace("/ca.pem", "/middle-and-ca.pem");
    assert!(it.has_tls("either", &trusting_middle("sslcrl=~/middle-and-empty.crl")));
    it.refuses("either", &trusting_middle("sslcrl=~/middle-and-revoked.crl"), "is revoked");
}

#[test]
fn stores_log_in_with_a_client_certificate() {
    let it = Harness::start();
    let with = |certificate: &str, key: &str| {
        format!("sslmode=verify-full&sslrootcert=~/ca.pem&sslcert=~/{certificate}&sslkey=~/{key}")
    };
    let store = |schema: &str| {
        let options = format!("{}&schema={schema}", with("client.pem", "client.key"));
        PostgresStore::connect(&it.address("tester", &options), Process).unwrap()
    };
    let (direct, logged) = (super::created(store("direct")), store("logged"));
    // Statements are prepared as they are without TLS.
    it.server.run(
        "CREATE FUNCTION prepared() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM pg_prepared_statements'; \
         ALTER TABLE direct.seriatim_versions ADD CHECK (prepared() > 0) NOT VALID",
    );
    put(&direct, 1).unwrap();
    assert_eq!(read(&direct).unwrap(), [1]);
    create(&logged).apply(&entry(1)).unwrap();
    assert_eq!(pointers(&logged), [1]);
    drop((direct, logged));
    seriatim_kit::wait_until("the sessions end", || it.server.run("SELECT count(*) FROM pg_stat_ssl WHERE ssl") == "0");
    assert!(!it.server.log().contains("could not receive data"), "{}", it.server.log());
    assert!(it.has_tls("tester", &with("version-1.pem", "client.key")));
    it.refuses("tester", "sslmode=require", "requires a valid client certificate");
    it.refuses("tester", &with("client.pem", "server.key"), "does not belong to");
    it.refuses("tester", &with("self-signed.pem", "server.key"), "the server refused the client certificate");
}

/// The environment belongs to the process, so the test runs itself again.
#[test]
fn default_files_and_system_roots_are_used() {
    if let Ok(address) = env::var("TLS_TEST_ADDRESS") {
        return println!("{:?}", connect(&address, Process));
    }
    let it = Harness::start();
    let home = tempfile::tempdir().unwrap();
    let run = |role: &str, options: &str, system: &str, expected: &str| {
        let mut test = Command::new(env::current_exe().unwrap());
        test.args(["default_files_and_system_roots_are_used", "--nocapture"]).env("HOME", home.path());
        test.env("SSL_CERT_FILE", it.files.directory().join(system)).env_remove("SSL_CERT_DIR");
        let output = test.env("TLS_TEST_ADDRESS", it.address(role, options)).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{options}: {output:?}");
    };
    let install = |from: &str, to: &str| {
        fs::create_dir_all(home.path().join(".postgresql")).unwrap();
        fs::copy(it.files.directory().join(from), home.path().join(".postgresql").join(to)).unwrap();
    };
    run("either", "sslmode=verify-full", "ca.pem", "Ok(())");
    run("either", "sslrootcert=system", "other-ca.pem", "unknown issuer");
    install("other-ca.pem", "root.crt");
    run("either", "sslmode=require", "ca.pem", "unknown issuer");
    run("either", "sslrootcert=system", "ca.pem", "Ok(())");
    install("client.key", "root.crt");
    run("either", "", "ca.pem", "Ok(())");
    install("ca.pem", "root.crt");
    install("client.pem", "postgresql.crt");
    install("client.key", "postgresql.key");
    run("tester", "sslmode=verify-ca", "other-ca.pem", "Ok(())");
    install("revoked.crl", "root.crl");
    run("tester", "sslmode=verify-ca", "other-ca.pem", "is revoked");
    // The default list belongs to a CA file, so the system's authorities need no entry in the list.
    install("namesake.crl", "root.crl");
    run("either", "sslrootcert=system", "ca.pem", "Ok(())");
    fs::remove_file(home.path().join(".postgresql/root.crt")).unwrap();
    run("either", "sslmode=verify-full", "ca.pem", "Ok(())");
}

/// Proxies route by the first message of the handshake, which is not encrypted.
#[test]
fn handshake_names_the_host_and_the_protocol() {
    for (options, asks_first, names_host) in
        [("", true, true), ("sslsni=0", true, false), ("sslnegotiation=direct", false, true)]
    {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = thread::spawn(move || {
            let (mut client, mut head) = (listener.accept().unwrap().0, [0; 5]);
            if asks_first {
                client.read_exact(&mut [0; 8]).and_then(|()| client.write_all(b"S")).unwrap();
            }
            client.read_exact(&mut head).unwrap();
            let mut hello = vec![0; u16::from_be_bytes([head[3], head[4]]).into()];
            client.read_exact(&mut hello).unwrap();
            String::from_utf8_lossy(&hello).into_owned()
        });
        let result =
            connect(&format!("host=db.test hostaddr=127.0.0.1 port={port} sslmode=require {options}"), Process);
        assert_refused(result, if asks_first { "" } else { "PostgreSQL 17 or later" });
        let hello = server.join().unwrap();
        assert_eq!((hello.contains("db.test"), hello.contains("postgresql")), (names_host, true), "{options}");
    }
}
