//! The validation of settings. These tests need no ZooKeeper.

use seriatim_discovery::{Announcer, Error, Settings};
use seriatim_kit::{Fault, Proxy};

const SEQUENCER: &str = "0123456789abcdef0123456789abcdef";

/// Valid settings, with one field replaced.
fn with(field: &str, value: &str) -> Settings {
    let pick = |name: &str, valid: &str| if name == field { value } else { valid }.to_owned();
    Settings {
        quorum: pick("quorum", "zk.example:2181"),
        service: pick("service", "transaction"),
        host: pick("host", "a.example"),
        port: pick("port", "15165").parse().unwrap(),
        sequencer: pick("sequencer", SEQUENCER),
    }
}

#[test]
fn the_usual_forms_are_accepted() {
    let cases: [(&str, &[&str]); 3] = [
        ("quorum", &["zk", "zk:1/", "my_zk.:1 , b:2", "a:1,b,192.0.2.1:3/cdap/tx", "[::1]", "[::1]:2181/x"]),
        ("host", &["tx_1", "192.0.2.1", "2001:db8::1"]),
        ("sequencer", &[&SEQUENCER.to_uppercase()]),
    ];
    for (field, values) in cases {
        values.iter().for_each(|value| assert!(with(field, value).check().is_ok(), "{field} {value}"));
    }
}

#[test]
fn a_malformed_field_is_named_with_its_value() {
    let cases: [(&str, &[&str]); 5] = [
        ("quorum", &["", "/x", "a:1,", "a b:1", ":1", "a:0", "a:65536", "::1", "[a]:1", "a/x/", "a/..", "tcp://a"]),
        ("service", &["", "a/b", "..", "a b"]),
        ("host", &["", "0.0.0.0", "::", "a:15165", "[::1]", "a\"b"]),
        ("port", &["0"]),
        ("sequencer", &["", "0123", &"g".repeat(32), &"é".repeat(16)]),
    ];
    for (field, values) in cases {
        for given in values {
            let result = with(field, given).check();
            let is_named =
                matches!(&result, Err(Error::Setting { name, value, .. }) if *name == field && value == given);
            assert!(is_named, "{field} {given}: {result:?}");
        }
    }
}

#[test]
fn the_start_checks_the_settings() {
    let relay = Proxy::to("127.0.0.1:0").unwrap();
    relay.fault(Fault::Cut);
    let settings = Settings { quorum: relay.address().to_string(), ..with("sequencer", "0123") };
    assert!(matches!(Announcer::start(settings, || true), Err(Error::Setting { name: "sequencer", .. })));
}
