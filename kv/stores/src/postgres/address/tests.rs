//! Tests of the addresses that are understood, and of the messages for the others.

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
fn addresses_of_providers_are_understood() {
    let cases = r#"
        postgresql://u:p@db.c9.eu-west-1.rds.amazonaws.com:5432/d?sslmode=verify-full&sslrootcert=global-bundle.pem
            u p db.c9.eu-west-1.rds.amazonaws.com:5432 d VerifyFull File("global-bundle.pem") [] 16
        postgresql://u:p@/d?host=/cloudsql/project:region:instance
            u p /cloudsql/project:region:instance:5432 d Prefer Default [] 16
        postgresql://u:p@localhost/d?host=/cloudsql/a:b:c&schema=Shop&connection_limit=3
            u p /cloudsql/a:b:c:5432 d Prefer Default ["Shop"] 3
        'postgresql://u:p@ep-1-pooler.aws.neon.tech/d?sslmode=require&channel_binding=require&options=endpoint%3Dep-1'
            u p ep-1-pooler.aws.neon.tech:5432 d Require Default [] 16
        "postgres://postgres.ref:p@aws-0.pooler.supabase.com:6543/postgres?sslmode=require&pgbouncer=true"
            postgres.ref p aws-0.pooler.supabase.com:6543 postgres Require Default [] 16
        postgres://u%40srv:p%40ss@srv.postgres.database.azure.com/d?sslmode=verify-full
            u@srv p@ss srv.postgres.database.azure.com:5432 d VerifyFull Default [] 16
        postgres://h:25060/d?user=u@srv&password=a+b%2B&search_path=One,"Two"
            u@srv a+b+ h:25060 d Prefer Default ["one", "Two"] 16
        postgresql://u@/d?host=a&host=b&port=1,2&dbname=
            u - a:1,b:2 d Prefer Default [] 16
        postgres://u:p@[::1]:6432/d?sslmode=no-verify&
            u p ::1:6432 d Require Unused [] 16
        postgres://h/d?connection_limit=1&sslrootcert=system&search_path=app
            - - h:5432 d VerifyFull System ["app"] 2
        host = a,b port=1,2 dbname=d user=u password='a \' b' sslmode=allow sslrootcert=''
            u a ' b a:1,b:2 d Allow Default [] 16"#;
    let lines: Vec<_> = cases.trim().lines().collect();
    for case in lines.chunks(2) {
        assert_eq!(summary(&format!("{}\r\n", case[0])), case[1].trim());
    }
}

/// A hash of this text is stored.
#[test]
fn place_of_an_address_never_changes() {
    for (text, place) in [
        ("postgres://u:p%2F%ff@H", "H:5432"),
        ("postgresql://u:p/a:s#@a:1,[::1],b:/d%20b?application_name=x@y&options=-c%20a%3Db+c", "a,::1,b:1"),
        ("postgres://u:@%2Ftmp%2Fa@b:7/d?connect_timeout=-1&keepalives=0", "/tmp/a@b:7"),
        ("postgres://a:1/d?host=/x,y&port=2&dbname=e&user=u&target_session_attrs=read-write", "a,/x,y:1"),
        ("postgres://localhost/d?host=/cloudsql/a:b:c", "localhost,/cloudsql/a:b:c:5432"),
        ("postgres://:7/d?host=/x", ",/x:7"),
        ("postgres:///?hostaddr=10.0.0.1,10.0.0.2&load_balance_hosts=random", "10.0.0.1,10.0.0.2:5432"),
        (" host=::1 host=/x,b hostaddr=::1 password=a\\ b'c port=9 user='a b'dbname=d ", "::1,/x,b,::1:9"),
    ] {
        assert_eq!(parse(text).place, place, "{text}");
    }
}

#[test]
fn other_dialects_are_refused_with_the_forms() {
    for text in [
        "jdbc:postgresql://h/d?password=hunter2&ssl=true",
        "postgresql+psycopg2://u:hunter2@h/d",
        "postgres://u:hunter2@/d?host=a:1&host=b:2",
        "postgres://u:hunter2@/d?unix_sock=/x/.s.PGSQL.5433",
        "postgres://u:hunter2@h/d?port=6432",
        "postgres://u:hunter2@h/d?currentSchema=a",
        "postgres://u:hunter2@h/d?sslaccept=strict",
        "postgres://u:hunter2@h/d?tcp_user_timeout=1",
        "postgres://u:a@hunter2@h/d",
        "postgres://u:hunter2/d",
        "Host=h;Password=hunter2",
        "host=h;password=hunter2",
        "host=h password='hunter2",
    ] {
        let error = Address::parse(text).err().expect(text).source.to_string();
        assert!(syntax::is_address(text) && error.contains(FORMS) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn errors_name_the_option_but_never_a_password() {
    for (text, why) in [
        ("postgres://u:hunter2@h/d?sslmod=require", "the option `sslmod` is unknown"),
        ("host=h password=my hunter2=x", "may be a part of the password"),
        ("postgres://h/d?password=a&hunter2=b", "may be a part of the password"),
        ("postgres://u:a@b?hunter2=c@h/d", "may be a part of the password"),
        ("postgres://h/d?sslmode=hunter2", "`sslmode` must be one of: disable, allow, prefer, require"),
        ("postgres://h/d?connect_timeout=hunter2", "`connect_timeout` has an invalid value"),
        ("postgres://h/d?connection_limit=-1", "`connection_limit` must be a whole number"),
        ("postgres://h/d?sslmode=", "`sslmode` is empty"),
        ("host=h channel_binding=''", "`channel_binding` is empty"),
        ("postgres://h/d?sslmode=verify-full&sslmode=disable", "`sslmode` has two values"),
        ("host=h password=hunter2 password=other", "`password` has two values"),
        ("postgres://h/d?schema=a&search_path=b", "no effect beside `schema`"),
        ("postgres://h/d?target_session_attrs=standby", "any or read-write"),
        ("postgres://h/d?target_session_attrs=read-only", "any or read-write"),
        ("postgres://h/d?passfile=x", "`passfile` is unknown"),
        ("postgres://h/d?gssencmode=require", "`gssencmode` is unknown"),
        ("postgres://h/d?sslnegotiation=direct", "cannot do without TLS"),
        ("postgres://h/d?sslrootcert=system&sslmode=require", "use sslmode=verify-full"),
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
fn remote_host_needs_verified_tls_unless_told_otherwise() {
    for (options, local, remote) in [
        ("", Mode::Prefer, Mode::VerifyFull),
        ("sslmode=allow", Mode::Allow, Mode::VerifyFull),
        ("sslmode=prefer&sslrootcert=ca.pem", Mode::Prefer, Mode::VerifyFull),
        ("sslmode=no-verify", Mode::Require, Mode::Require),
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
