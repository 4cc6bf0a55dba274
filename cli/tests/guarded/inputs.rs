//! Files, paths and addresses as users supply them, and the privacy of what the commands print and write.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use seriatim_client::Tls;
use seriatim_files::tls;
use seriatim_kit::{Process, Signal, until};
use seriatim_net::{Identity, PeerTls};

use super::{certificate, token};

/// Each way to name the file `f` as text input.
const READERS: [&str; 9] = [
    "$S config check f",
    "SERIATIM_TOKENS=f $S config check /dev/null",
    "SERIATIM_TLS_CERT=f SERIATIM_TLS_KEY=$C/key.pem $S config check /dev/null",
    "SERIATIM_TLS_CERT=$C/first.pem SERIATIM_TLS_KEY=f $S config check /dev/null",
    "SERIATIM_TLS_CERT=$C/first.pem SERIATIM_TLS_KEY=$C/key.pem SERIATIM_CLUSTER_CA=f $S config check <(echo cluster-init = true)",
    "$S status --addr unix:none --tls-ca f",
    "$S tables status --addr unix:none --stores f",
    "$S check history f",
    "$S bench report f --html page",
];

/// A scratch directory for shell commands. `$S` is the program, `$C` the certificates' directory, and `home` the home directory.
struct Shell(tempfile::TempDir);

/// A server process, killed when dropped.
struct Server {
    child: Process,
    port: String,
}

impl Shell {
    fn new() -> Shell {
        let shell = Shell(tempfile::tempdir().unwrap());
        fs::create_dir(shell.path("home")).unwrap();
        shell
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["-c", &format!("IFS=; umask 0; {line}")])
            .current_dir(self.0.path())
            .env("HOME", self.path("home"));
        command
            .env("S", env!("CARGO_BIN_EXE_seriatim"))
            .env("C", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/certificates"));
        command
    }

    #[track_caller]
    fn expect(&self, line: &str, succeeds: bool, words: &str) -> String {
        let output = self.command(line).output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() == succeeds && printed.contains(words), "{line}: {printed}");
        printed
    }

    #[track_caller]
    fn succeeds(&self, line: &str, words: &str) -> String {
        self.expect(line, true, words)
    }

    #[track_caller]
    fn fails(&self, line: &str, words: &str) -> String {
        self.expect(line, false, words)
    }

    fn serve(&self, flags: &str) -> Server {
        self.serve_to(flags, Stdio::null())
    }

    fn serve_to(&self, flags: &str, stdout: Stdio) -> Server {
        let line = format!(r#"exec $S serve --listen 127.0.0.1:0 --conflict-index-mb 1 {flags} "$@" 2>>log"#);
        let started = seriatim_kit::serve(self.command(&line).arg("bash").stdout(stdout), &self.path("ports"));
        let (child, ports) = started.unwrap_or_else(|error| panic!("{flags}: {error}: {}", self.log("")));
        Server { child, port: ports.client.rsplit(':').next().unwrap().to_owned() }
    }

    /// The servers' log, once it contains `words`.
    fn log(&self, words: &str) -> String {
        until(words, || fs::read_to_string(self.path("log")).ok().filter(|log| log.contains(words)))
    }

    fn mode(&self, name: &str) -> u32 {
        self.path(name).metadata().unwrap().permissions().mode() & 0o777
    }

    #[track_caller]
    fn assert_private_files(&self, directory: &str) {
        for entry in fs::read_dir(self.path(directory)).unwrap().map(Result::unwrap) {
            assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{entry:?}");
        }
    }
}

impl Server {
    fn status(&self, flags: &str) -> String {
        format!("$S status --timeout-secs 60 --addr localhost:{} {flags}", self.port)
    }

    fn stop(mut self) {
        self.child.signal(Signal::TERM).unwrap();
        assert!(until("the server stops", || self.child.try_wait().unwrap()).success());
    }
}

fn pem(name: &str) -> String {
    fs::read_to_string(certificate(name)).unwrap()
}

/// `text` with a byte-order mark and CRLF, as UTF-8, UTF-16LE and UTF-16BE.
fn windows_forms(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    [text.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

#[track_caller]
fn assert_no_key(printed: &str) {
    for part in pem("key").lines().nth(2).unwrap().as_bytes().chunks(8) {
        let as_numbers = format!("{part:?}");
        assert!(!printed.contains(str::from_utf8(part).unwrap()), "{printed}");
        assert!(!printed.contains(as_numbers.trim_matches(['[', ']'])), "{printed}");
    }
}

#[test]
fn key_in_the_wrong_file_is_never_printed() {
    let (shell, key) = (Shell::new(), pem("key").replace('\n', ""));
    for content in [format!("tls-key = {key}"), format!("{key:?}"), format!("{{\"tx\":{key:?},\"runs\":{key:?}}}"), key]
    {
        shell.write("f", &content);
        READERS.iter().for_each(|reader| assert_no_key(&shell.fails(reader, "")));
        assert_no_key(&format!("{:?}", Tls::trusting(content.as_bytes())));
        assert_no_key(&format!("{:?}", Identity::read(certificate("first").as_ref(), &shell.path("f"))));
    }
}

#[test]
fn secret_in_place_of_a_path_is_never_printed() {
    let shell = Shell::new();
    shell.write("f", format!("tls-key = '''{}'''", pem("key")));
    for line in [
        "$S config check f",
        "$S config show --tls-key \"$(cat $C/key.pem)\"",
        "$S status --addr unix:none --tls-ca=\"$(grep -v -e - $C/key.pem)\"",
        "SERIATIM_TLS_KEY=$(base64 $C/key.pem) $S config show",
        "SERIATIM_CONFIG=$(cat $C/key.pem) $S config show",
    ] {
        assert_no_key(&shell.fails(line, "holds the text of a key"));
    }
    for secret in [&token("client").0, "q1Zr/8Kx+0aPw3LmN7vB2g=="] {
        let printed = shell.fails(&format!("$S status --addr unix:none --token-file {secret}"), "hidden")
            + &shell.fails(&format!("SERIATIM_CLUSTER_SECRET={secret} $S config check /dev/null"), "hidden")
            + &shell.succeeds(&format!("$S config show --cluster-secret {secret}"), "hidden");
        assert!(!printed.contains(secret), "{printed}");
    }
}

#[test]
fn bad_reload_leaks_no_key_and_does_not_block_a_stop() {
    let shell = Shell::new();
    shell.write("key", pem("key"));
    let server = shell.serve("--dev --tls-cert $C/first.pem --tls-key key");
    shell.write("key", pem("key").replace('\n', ""));
    server.child.signal(Signal::HUP).unwrap();
    assert_no_key(&shell.log("lost its line breaks"));
    shell.succeeds("rm key && mkfifo key", "");
    server.child.signal(Signal::HUP).unwrap();
    // Returns once the server has opened the pipe.
    let _writer = File::create(shell.path("key")).unwrap();
    server.stop();
}

#[test]
fn files_saved_on_windows_are_accepted() {
    let (shell, (token, line)) = (Shell::new(), token("admin"));
    let run = shell.succeeds("$S bench tx --embedded --storage memory --count 10 -o json 2>/dev/null", "commits");
    for form in 0..3 {
        let save = |name, parts: &[&str]| {
            shell.write(name, parts.iter().flat_map(|part| windows_forms(part)[form].clone()).collect::<Vec<_>>());
        };
        save("settings", &["tokens = 'tokens'\n", "tls-cert = 'cert'\ntls-key = 'key'\n"]);
        save("tokens", &["# Müller\n", &line]);
        save("token", &[&format!("{token}\n")]);
        save("cert", &[&pem("first")]);
        save("key", &[&pem("key")]);
        save("ca", &[pem("second").trim_end(), &pem("first"), &pem("expired")]);
        save("history", &["{\"outcome\":\"aborted\"}\n"; 2]);
        save("runs", &[&run, &run]);
        let server = shell.serve("--dev -c settings");
        shell.succeeds(&server.status("--tls-ca ca --token-file token"), "");
        shell.succeeds("$S check history history && $S bench report runs --html page", "with 2 runs");
    }
}

#[test]
fn bundle_that_mixes_encodings_is_refused() {
    let [utf8, little, big] = &windows_forms(&pem("first"));
    for (first, second) in [(utf8, little), (little, utf8), (little, big), (big, little)] {
        let error = tls::certificates(&[&first[..], second].concat()).unwrap_err();
        assert!(error.to_string().contains("as UTF-8"), "{error}");
    }
}

#[test]
fn latin1_passes_in_comments_and_is_named_in_values() {
    let shell = Shell::new();
    shell.write("f", b"# M\xfcller\nopen-max = 7\n");
    shell.succeeds("$S config show -c f", "open-max = 7");
    shell.write("f", b"data = 'M\xfcller'\n");
    for line in ["$S config check f", "$S check history f", "$S bench report f --html page"] {
        shell.fails(line, "Latin-1");
    }
}

#[test]
fn der_is_accepted_and_unusable_keys_name_the_cause() {
    let shell = Shell::new();
    shell.write("cert", &tls::certificates(pem("first").as_bytes()).unwrap()[0]);
    shell.write("key", tls::private_key(pem("key").as_bytes()).unwrap().secret_der());
    shell.write("pkcs12", [0x30, 0x82, 9, 0, 2, 1, 3, 0x30, 0x82, 8, 0]);
    shell.write("cut", &pem("key")[..100]);
    shell.succeeds(&shell.serve("--dev --tls-cert cert --tls-key key").status("--tls-ca cert"), "");
    PeerTls::new(Identity::read(&shell.path("cert"), &shell.path("key")).unwrap(), &shell.path("cert")).unwrap();
    for (cert, key, cause) in [
        ("cert", "$C/key-encrypted.pem", "is encrypted"),
        ("cert", "pkcs12", "PKCS #12"),
        ("cert", "cut", "truncated"),
        ("cert", "cert", "holds a DER certificate"),
        ("$C/key.pem", "key", "holds a private key"),
    ] {
        shell.fails(&format!("SERIATIM_TLS_CERT={cert} SERIATIM_TLS_KEY={key} $S config check /dev/null"), cause);
    }
}

/// The `ca*` certificates are self-signed, with CA:TRUE and CN=localhost. Only `ca-ip` has an alternative name.
#[test]
fn default_openssl_certificate_is_trusted_and_checked() {
    let shell = Shell::new();
    for (shown, trusted, host, refusal) in [
        ("ca", "ca", "localhost", ""),
        ("ca-ip", "ca-ip", "127.0.0.1", ""),
        ("ca", "ca", "127.0.0.1", "subjectAltName=IP:127.0.0.1"),
        ("ca-ip", "ca-ip", "localhost", "subjectAltName=DNS:localhost"),
        ("ca", "ca-ip", "localhost", "not in the CA file"),
        ("ca-expired", "ca-expired", "localhost", "expired at 2020-01-02"),
        ("ca-client", "ca-client", "localhost", "not for servers"),
        ("first", "second", "localhost", "unknown issuer"),
    ] {
        let server = shell.serve(&format!("--dev --tls-cert $C/{shown}.pem --tls-key $C/key.pem"));
        let status = server.status(&format!("--tls-ca $C/{trusted}.pem")).replace("localhost", host);
        shell.expect(&status, refusal.is_empty(), refusal);
    }
}

#[test]
fn members_join_with_differently_saved_secrets() {
    let (shell, secret) = (Shell::new(), "the first line of it\nand the second\n");
    let [marked, _, utf16] = windows_forms(secret);
    shell.write("marked", marked);
    shell.write("utf16", utf16);
    let member = "--dev --peers localhost:0 --tls-cert $C/ca-ip.pem --tls-key $C/key.pem --cluster-ca $C/ca-ip.pem";
    let first = shell.serve(&format!("{member} --cluster-secret marked --cluster-init"));
    let join = format!("--join 127.0.0.1:{} --join-tls-ca $C/ca-ip.pem", first.port);
    let _second = shell.serve(&format!("{member} --cluster-secret utf16 {join}"));
    let connected = || Some(shell.log("")).filter(|log| log.matches("connected to member").count() >= 2);
    until("both members are connected", connected);
}

#[test]
fn endless_files_and_directories_are_refused() {
    let shell = Shell::new();
    let others = ["$S status --addr unix:none --token-file f", "SERIATIM_CLUSTER_SECRET=f $S config check /dev/null"];
    for (target, cause, image_cause) in [("/dev/zero", " bytes", "not an image"), ("home", "directory", "directory")] {
        shell.succeeds(&format!("ln -sfn {target} f"), "");
        // The memory limit protects the machine from an unbounded read.
        let fails = |line: &str, cause| drop(shell.fails(&format!("ulimit -v 2000000; {line}"), cause));
        READERS.iter().chain(&others).for_each(|line| fails(line, cause));
        ["$S image show f", "$S image show - <f", "$S image verify f"].iter().for_each(|line| fails(line, image_cause));
    }
}

#[test]
fn pipes_work_in_place_of_files() {
    let (shell, (token, line)) = (Shell::new(), token("admin"));
    shell.succeeds("$S config show -c <(echo open-max = 7)", "open-max = 7");
    let server =
        shell.serve(&format!("--dev --tokens <(echo {line}) --tls-cert <(cat $C/ca.pem) --tls-key <(cat $C/key.pem)"));
    let target = format!("--addr localhost:{} --token-file <(echo {token}) --tls-ca <(cat $C/ca.pem)", server.port);
    shell.succeeds(&format!("$S bench tx --connections 1 --count 10 {target}"), "");
    shell.succeeds(&format!("$S image show <($S image dump - {target})"), "commits");
}

#[test]
fn tilde_is_expanded_unless_the_literal_path_exists() {
    let shell = Shell::new();
    shell.write("home/settings", "data = '~/data'");
    let server = shell.serve("--config=~/settings --unix=~/socket --listen localhost:0 --admin localhost:0");
    shell.succeeds("$S image dump '~/image' --addr=unix:~/socket && test -f home/image -a ! -e '~'", "");
    server.stop();
    shell.succeeds("SERIATIM_CONFIG='~/settings' $S config show", "/home/data");
    shell.succeeds("SERIATIM_DATA='$HOME/other' $S config show", "/home/other");
    shell.fails("$S config show --data=~user/data", "not expanded");
    shell.succeeds("mkdir '~' && mv home/data '~'", "");
    shell.serve("--config=~/settings").stop();
    shell.log("~ is not expanded");
    assert!(!shell.path("home/data").exists());
}

#[test]
fn data_backups_images_and_tokens_are_private() {
    let shell = Shell::new();
    shell.serve("--data new/data").stop();
    shell.succeeds("$S backup create --data new/data --to archive", "");
    shell.succeeds("mkdir restored && $S backup restore archive --to restored", "");
    shell.succeeds("umask 277; $S image dump --data new/data home/image", "");
    shell.succeeds("$S token new --name test >home/token; $S image dump --data new/data - >home/piped", "");
    assert_eq!(["new", "new/data", "archive", "restored"].map(|name| shell.mode(name)), [0o700; 4]);
    ["new/data", "archive", "restored", "home"].iter().for_each(|name| shell.assert_private_files(name));

    // As earlier versions left it.
    fs::set_permissions(shell.path("new/data"), Permissions::from_mode(0o755)).unwrap();
    shell.succeeds("chmod 644 new/data/*", "");
    shell.serve("--data new/data").stop();
    shell.assert_private_files("new/data");
    assert_eq!((shell.mode("new/data"), shell.log("chmod 700").matches("chmod").count()), (0o755, 1));
}

#[test]
fn server_runs_and_stops_with_unusable_stdout() {
    let shell = Shell::new();
    let (mut unread, _reader) = UnixStream::pair().unwrap();
    unread.set_nonblocking(true).unwrap();
    while unread.write(&[0; 4096]).is_ok() {}
    unread.set_nonblocking(false).unwrap();
    let broken = std::io::pipe().unwrap().1;
    for (flags, stdout) in [
        ("--dev >/dev/full", Stdio::null()),
        ("--dev >&-", Stdio::null()),
        ("--dev", broken.into()),
        ("--dev", OwnedFd::from(unread).into()),
    ] {
        let server = shell.serve_to(flags, stdout);
        shell.succeeds(&server.status(""), "");
        server.stop();
    }
}

#[test]
fn socket_stays_in_a_data_directory_under_a_literal_tilde() {
    let shell = Shell::new();
    shell.serve("--data './~/d'").stop();
    let _server = shell.serve("'--data=~/d' '--unix=~/d/socket'");
    assert!(shell.path("~/d/socket").exists());
}

#[test]
fn partly_usable_credentials_are_reported_with_the_cause() {
    let shell = Shell::new();
    let status = "$S status --addr unix:none";
    shell.fails(&format!("{status} --tls-ca <(tr -d '\\n' <$C/first.pem; echo; cat $C/second.pem)"), "line breaks");
    shell.fails(&format!("{status} --token-file <($S token new --name a)"), "keep only the token");
    shell.fails("SERIATIM_CLUSTER_SECRET=my.Very5ecretPassw0rd.prod $S config check /dev/null", "name hidden");
    shell.write("short", "\u{feff}fourteen bytes");
    shell.succeeds("SERIATIM_CLUSTER_SECRET=short $S config check <(echo cluster-init = true)", "choose a longer one");
}
