//! Tests that the addresses which hosting providers and frameworks hand out are understood, and that addresses keep the
//! meaning they had in earlier releases.

use super::*;
use crate::logins::HasLogin;

fn parse(text: &str) -> Address {
    assert!(syntax::is_address(text), "{text}");
    Address::parse(text).unwrap_or_else(|failure| panic!("{text}: {}", failure.source))
}

fn summary(text: &str) -> String {
    let Address { config, servers, ssl, schemas, connections_max, .. } = parse(text);
    let servers = servers.iter().map(|Server { host, port, .. }| match host {
        Host::Tcp(name) => format!("{name}:{port}"),
        Host::Unix(directory) => format!("{}:{port}", directory.display()),
    });
    let password = String::from_utf8_lossy(config.get_password().unwrap_or(b"-"));
    let (user, database) = (config.get_user().unwrap_or("-"), config.get_dbname().unwrap_or("-"));
    let servers = servers.collect::<Vec<_>>().join(",");
    format!("{user} {password} {servers} {database} {:?} {:?} {schemas:?} {connections_max}", ssl.mode, ssl.roots)
}

#[test]
fn addresses_of_providers_and_frameworks_are_understood() {
    let cases = r#"
        postgresql://u:p@db.c9.eu-west-1.rds.amazonaws.com:5432/d?sslmode=verify-full&sslrootcert=global-bundle.pem
            u p db.c9.eu-west-1.rds.amazonaws.com:5432 d VerifyFull File("global-bundle.pem") [] 16
        postgresql+psycopg2://u:p@/d?host=/cloudsql/project:region:instance
            u p /cloudsql/project:region:instance:5432 d Prefer Default [] 16
        postgresql+pg8000://u:p@/d?unix_sock=/cloudsql/a:b:c/.s.PGSQL.5433
            u p /cloudsql/a:b:c:5433 d Prefer Default [] 16
        postgresql://u:p@localhost/d?host=/cloudsql/a:b:c&schema=Shop&connection_limit=3
            u p /cloudsql/a:b:c:5432 d Prefer Default ["Shop"] 3
        'postgresql://u:p@ep-1-pooler.aws.neon.tech/d?sslmode=require&channel_binding=require&options=endpoint%3Dep-1'
            u p ep-1-pooler.aws.neon.tech:5432 d Require Default [] 16
        "postgres://postgres.ref:p@aws-0.pooler.supabase.com:6543/postgres?sslmode=require&pgbouncer=true"
            postgres.ref p aws-0.pooler.supabase.com:6543 postgres Require Default [] 16
        postgres://u@srv:p@ss@srv.postgres.database.azure.com/d?ssl=true
            u@srv p@ss srv.postgres.database.azure.com:5432 d VerifyFull Default [] 16
        jdbc:postgresql://h:25060/d?user=u@srv&password=a+b%2B&ssl=true&currentSchema=One,"Two"&ApplicationName=x
            u@srv a b+ h:25060 d VerifyFull Default ["one", "Two"] 16
        jdbc:postgresql://h/d?ssl&sslfactory=org.postgresql.ssl.NonValidatingFactory
            - - h:5432 d Require Unused [] 16
        jdbc:postgresql://h/d?ssl=
            - - h:5432 d VerifyFull Default [] 16
        jdbc:postgresql:d
            - - localhost:5432 d Prefer Default [] 16
        postgresql+asyncpg://u:a+b@h/d?ssl=verify-ca
            u a+b h:5432 d VerifyCa Default [] 16
        postgresql+psycopg://u@/d?host=a:1&host=b:2
            u - a:1,b:2 d Prefer Default [] 16
        postgres://u:p@[::1]/d?sslmode=no-verify&port=6432&
            u p ::1:6432 d Require Unused [] 16
        postgres://h/d?sslaccept=strict&sslcert=ca.pem&connection_limit=1
            - - h:5432 d VerifyFull File("ca.pem") [] 2
        postgres://h/d?pool_max_conns=10&sslrootcert=system&search_path=app
            - - h:5432 d VerifyFull System ["app"] 10
        host = a,b port=1,2 dbname=d user=u password='a \' b' sslmode=allow sslrootcert=''
            u a ' b a:1,b:2 d Allow Default [] 16"#;
    let lines: Vec<_> = cases.trim().lines().collect();
    for case in lines.chunks(2) {
        assert_eq!(summary(&format!("{}\r\n", case[0])), case[1].trim());
    }
}

/// Earlier releases parsed an address with `tokio_postgres`, and recorded a hash of its hosts to recognise the store.
/// So this parser must yield the same hosts and settings.
#[test]
fn earlier_addresses_keep_their_meaning() {
    for text in [
        "postgres://u:p%2F%ff@h",
        "postgresql://u:p/a?s:s#@a:1,[::1],b:/d%20b?application_name=x@y&options=-c%20a%3Db+c",
        "postgres://u:@%2Ftmp%2Fa@b:7/d?connect_timeout=-1&keepalives=0",
        "postgres://a:1/d?host=/x,y&port=2&dbname=e&user=u&target_session_attrs=read-write",
        "postgres://localhost/d?host=/x",
        "postgres://:7/d?host=/x",
        "postgres:///?hostaddr=10.0.0.1,10.0.0.2&load_balance_hosts=random&keepalives_idle=3",
        " host=::1 host=/x,b hostaddr=::1 password=a\\ b'c port=9 user='a b'dbname=d channel_binding=disable ",
    ] {
        let (old, Address { config: new, place, servers, .. }) = (text.parse::<Config>().unwrap(), parse(text));
        let names = old.get_hosts().iter().map(|host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(directory) => directory.display().to_string(),
        });
        let names: Vec<_> = names.chain(old.get_hostaddrs().iter().map(ToString::to_string)).collect();
        assert_eq!(place, format!("{}:{}", names.join(","), old.get_ports().first().unwrap_or(&5432)));
        assert!(servers.len() >= old.get_hosts().len() - usize::from(text.contains("//:")), "{text}");
        assert_eq!(servers.last().unwrap().port, *old.get_ports().last().unwrap_or(&5432), "{text}");
        let fields = |it: &Config| {
            let login =
                (it.get_user(), it.get_password(), it.get_dbname(), it.get_options(), it.get_application_name());
            let times = (it.get_connect_timeout(), it.get_keepalives(), it.get_keepalives_idle());
            format!("{login:?} {times:?} {:?} {:?}", it.get_channel_binding(), it.get_load_balance_hosts())
        };
        assert_eq!(fields(&new), fields(&old));
    }
}

#[test]
fn errors_name_the_option_but_never_a_password() {
    for (text, why) in [
        ("postgres://u:hunter2@h/d?sslmod=require", "the option `sslmod` is unknown"),
        ("jdbc:postgresql://h/d?password=hunter2&ssl=true&colour=red", "the option `colour` is unknown"),
        ("host=h password='hunter2' colour=red", "the option `colour` is unknown"),
        ("host=h password=my hunter2=x", "the option after `password` is unknown"),
        ("postgres://h/d?password=a&hunter2=b", "the option after `password` is unknown"),
        ("postgres://u:a@b?hunter2=c@h/d", "is unknown, or a part of the password"),
        ("postgres://u:hunter2/d", "a port must be a number"),
        ("postgres://h/d?sslmode=hunter2", "`sslmode` must be one of: disable, allow, prefer, require"),
        ("postgres://h/d?connection_limit=-1", "`connection_limit` must be a whole number"),
        ("postgres://h/d?sslmode=", "`sslmode` is empty"),
        ("host=h channel_binding=''", "`channel_binding` is empty"),
        ("postgres://h/d?sslmode=disable&ssl=true", "another permits plain text"),
        ("postgres://h/d?sslmode=prefer&requiressl=1", "another permits plain text"),
        ("postgres://h/d?sslmode=verify-full&sslmode=disable", "`sslmode` has two values"),
        ("host=h password=hunter2 password=other", "`password` has two values"),
        ("postgres://h/d?schema=a&search_path=b", "no effect beside `schema`"),
        ("postgres://h/d?target_session_attrs=standby", "must be one of"),
        ("postgres://u:a@b/hunter2@h/d?colour=red", "or remove it"),
        ("postgres://u:hunter2/d?colour=red", "or remove it"),
        ("host=h user=u;password=hunter2 colour=red", "or remove it"),
        ("postgres://h/d?passfile=x", "`passfile` is not supported"),
        ("postgres://h/d?gssencmode=require", "`gssencmode` must be one of"),
        ("postgres://h/d?sslnegotiation=direct", "cannot do without TLS"),
        ("postgres://h/d?sslrootcert=system&sslmode=require", "use sslmode=verify-full"),
        ("postgres://h/d?sslmode=verify-full&sslaccept=accept_invalid_certs", "remove one of them"),
        ("Host=h;Password=hunter2", "`;` separates nothing"),
        ("host=h password='hunter2", "a quote must be closed"),
        ("host=a,b,c port=1,2", "one for each host"),
        ("postgres://", "names no host"),
        ("", "names no host"),
        (&format!("host=h schema={}", "s".repeat(64)), "at most 63 bytes"),
    ] {
        let error = Address::parse(text).err().expect(text).source.to_string();
        assert!(error.contains(why) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn user_that_names_the_database_is_not_rotated() {
    let is_same = |old: &str, new: &str| parse(old).of_same_store(new).is_some();
    assert!(!is_same("postgres://blue:p@h", "postgres://green:p@h"));
    assert!(is_same("postgres://blue:p@h", "postgres://blue:q@h"));
    assert!(is_same("postgres://blue:p@h", "postgres://green:p@h/blue"));
    assert!(is_same("postgres://blue:p@h/d", "postgres://green:p@h/d"));
}

#[test]
fn option_without_effect_is_refused_with_the_address_to_use() {
    for (text, to_use) in [
        ("postgres://u:hunter2@h/d?statement_timeout=5&schema=a%20b", "postgres://u:PASSWORD@h/d?schema=a%20b"),
        ("postgresql+asyncpg://u@h:1?pool_timeout=0&supa=x", "postgresql+asyncpg://u@h:1"),
        ("jdbc:postgresql://h/d?tcpKeepAlive=true&password=hunter2&ssl", "jdbc:postgresql://h/d?password=PASSWORD&ssl"),
        ("host = h password='hunter2 x' TimeZone=UTC user='a b'", "host = h password=PASSWORD user='a b'"),
    ] {
        let error = Address::parse(text).err().expect(text).source.to_string();
        assert_eq!(error.split_once("or use ").map(|(_, address)| address), Some(to_use), "{error}");
        assert_eq!(parse(to_use).servers[0].host, Host::Tcp("h".into()));
    }
}

#[test]
fn remote_host_needs_verified_tls_unless_told_otherwise() {
    for (options, local, remote) in [
        ("", Mode::Prefer, Mode::VerifyFull),
        ("sslmode=allow", Mode::Allow, Mode::VerifyFull),
        ("sslmode=prefer&sslrootcert=ca.pem", Mode::Prefer, Mode::VerifyFull),
        ("sslaccept=accept_invalid_certs", Mode::Prefer, Mode::Require),
        ("sslmode=require", Mode::Require, Mode::Require),
        ("sslmode=disable", Mode::Disable, Mode::Disable),
    ] {
        let ssl = parse(&format!("postgres://h/d?{options}")).ssl;
        let towards = |ip: &str| ssl.towards(ip.parse().ok()).mode;
        assert_eq!(["127.0.0.2", "::1", "::ffff:127.0.0.1"].map(towards), [local; 3], "{options}");
        assert_eq!(["192.0.2.1", "2001:db8::1"].map(towards), [remote; 2], "{options}");
        assert_eq!(ssl.towards(None).mode, Mode::Disable);
    }
}
