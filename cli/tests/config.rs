//! Settings from flags, environment and file, and the generated documentation.

use std::process::{Command, Output};

use crate::common::Served;

fn seriatim(arguments: &[&str], environment: &[(&str, &str)]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    let Output { status, stdout, stderr } = command.args(arguments).envs(environment.iter().copied()).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

#[test]
fn flag_overrides_environment_overrides_file() {
    let file = file("open-max = 10\nspin-us = 10\nio-threads = 1\nlabels = \"off\"\n");
    let path = file.path().to_str().unwrap();
    let environment = [("SERIATIM_OPEN_MAX", "20"), ("SERIATIM_SPIN_US", "20"), ("SERIATIM_CONFIG", path)];
    let (code, shown, error) = seriatim(&["config", "show", "--origin", "--open-max", "30"], &environment);
    assert_eq!(code, 0, "{error}");
    let line = |name: &str| {
        let line =
            shown.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name} is not in {shown}"));
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(line("open-max"), "open-max = 30 # flag");
    assert_eq!(line("spin-us"), "spin-us = 20 # SERIATIM_SPIN_US");
    assert_eq!(line("io-threads"), format!("io-threads = 1 # {path}"));
    assert_eq!(line("labels"), format!("labels = \"off\" # {path}"));
    assert_eq!(line("storage"), "storage = \"disk\" # default");
}

#[test]
fn flag_overrides_conflicting_file_settings() {
    let file = file("storage = \"disk\"\ncluster-init = true\n");
    let path = file.path().to_str().unwrap();
    let (code, shown, error) = seriatim(&["config", "show", "-c", path, "--dev", "--join", "a:1"], &[]);
    assert_eq!(code, 0, "{error}");
    assert!(shown.contains("dev = true") && shown.contains("cluster-init = false"), "{shown}");
}

#[test]
fn unknown_or_invalid_setting_is_refused_with_its_file() {
    let refused = |text: &str| {
        let file = file(text);
        let path = file.path().to_str().unwrap().to_owned();
        let (check, _, said) = seriatim(&["config", "check", &path], &[]);
        let (serve, _, also_said) = seriatim(&["serve", "-c", &path], &[]);
        assert_eq!((check, serve), (3, 2), "{said} {also_said}");
        assert!(said.contains(&path) && also_said.contains(&path), "{said} {also_said}");
        said
    };
    assert!(refused("lisetn = 1").contains("did you mean listen?"));
    assert!(refused("colour = 1").contains("config default"));
    assert!(refused("open-max = \"many\"").contains("invalid value 'many'"));
    assert!(refused("dev = \"perhaps\"").contains("true or false"));
    assert!(refused("listen = [1]").contains("takes one value"));
    assert!(refused("listen").contains("line 1"));
}

#[test]
fn config_check_reads_referenced_files() {
    let file = file("tokens = \"/nowhere\"\n");
    let (code, _, said) = seriatim(&["config", "check", file.path().to_str().unwrap()], &[]);
    assert!(code == 3 && said.contains("/nowhere"), "{code}: {said}");
}

#[test]
fn false_overrides_a_switch_and_conflicting_keys_fail() {
    let switched_on = file("trust-network = true\n");
    let path = switched_on.path().to_str().unwrap();
    let (_, shown, _) = seriatim(&["config", "show", "-c", path], &[("SERIATIM_TRUST_NETWORK", "false")]);
    assert!(shown.contains("trust-network = false"), "{shown}");
    let torn = file("dev = true\nstorage = \"disk\"\n");
    let (code, _, said) = seriatim(&["config", "check", torn.path().to_str().unwrap()], &[]);
    assert!(code == 3 && said.contains("cannot be used with"), "{code}: {said}");
}

#[test]
fn config_check_refuses_the_same_settings_as_serve() {
    for (text, why) in [
        ("listen = \"0.0.0.0:7600\"", "can be reached from other machines"),
        ("admin = \"0.0.0.0:7601\"", "can be reached from other machines"),
        ("open-max = 0", "open-max"),
        ("conflict-index-mb = 0", "conflict-index-mb"),
        ("cluster-secret = \"/nowhere\"", "/nowhere"),
    ] {
        let file = file(text);
        let (code, _, said) = seriatim(&["config", "check", file.path().to_str().unwrap()], &[]);
        assert!(code == 3 && said.contains(why), "{text}: {code}: {said}");
    }
}

#[test]
fn invalid_log_filter_does_not_silence_the_log() {
    let (_, _, said) = seriatim(&["status", "--addr", "127.0.0.1:1"], &[("SERIATIM_LOG", "verbose")]);
    assert!(said.contains("SERIATIM_LOG is invalid"), "{said}");
}

#[test]
fn server_runs_with_an_unreachable_notify_socket() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    command.args(["serve", "--dev", "--listen", "127.0.0.1:0", "--admin", "off", "--conflict-index-mb", "1"]);
    let mut child = command.env("NOTIFY_SOCKET", "/nowhere").stdout(std::process::Stdio::piped()).spawn().unwrap();
    let hello = std::io::BufReader::new(child.stdout.take().unwrap());
    let listening = std::io::BufRead::lines(hello)
        .map_while(Result::ok)
        .find_map(|line| line.strip_prefix("listening on ").map(str::to_owned));
    let client = seriatim_client::Client::connect(listening.unwrap().as_str(), Default::default()).unwrap();
    // The server still serves.
    client.begin(Default::default()).unwrap().abort().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn server_uses_its_settings_file() {
    let file = file("storage = \"memory\"\nadmin = \"off\"\n");
    let served = Served::start(&["-c", file.path().to_str().unwrap()]);
    assert_eq!(served.admin, None);
    assert!(!served.connect().state().unwrap().durable);
}

#[test]
fn address_in_use_error_names_the_flag() {
    let served = Served::start(&["--dev"]);
    let (code, _, said) = seriatim(&["serve", "--dev", "--admin", "off", "--listen", &served.address], &[]);
    assert!(code == 1 && said.contains("address in use") && said.contains("--listen"), "{code}: {said}");
}

/// The page is written by the program: `seriatim config page > docs/configuration.md`.
#[test]
fn configuration_page_is_up_to_date() {
    let (_, page, _) = seriatim(&["config", "page"], &[]);
    let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/configuration.md");
    assert!(
        std::fs::read_to_string(kept).unwrap() == page,
        "write the page again: seriatim config page > docs/configuration.md"
    );
}

#[test]
fn completions_and_manual_pages_are_generated() {
    let (code, script, _) = seriatim(&["completions", "bash"], &[]);
    assert!(code == 0 && script.contains("seriatim__subcmd__serve"), "{}", &script[..200]);
    let directory = tempfile::tempdir().unwrap();
    let (code, ..) = seriatim(&["man", directory.path().to_str().unwrap()], &[]);
    assert!(code == 0 && directory.path().join("seriatim-serve.1").exists());
}

#[test]
fn inject_bug_and_its_old_spelling_inject_the_bug() {
    for flag in ["--inject-bug", "--plant"] {
        let served = Served::start(&[flag, "lost-update"]);
        let client = served.connect();
        for tx in [(); 2].map(|()| client.begin(Default::default()).unwrap()) {
            tx.commit(&seriatim_core::ChangeSet::of_writes([&b"k"[..]])).expect("the conflict is missed");
        }
        let data = served.data();
        let (code, _, error) = seriatim(&["serve", "--listen", "127.0.0.1:0", "--data", data.to_str().unwrap()], &[]);
        assert!(code == 1 && error.contains("written by a server with an injected bug"), "{flag}: {error}");
    }
}

#[test]
fn file_and_environment_cannot_inject_a_bug() {
    for (key, variable) in [("inject-bug", "SERIATIM_INJECT_BUG"), ("plant", "SERIATIM_PLANT")] {
        let file = file(&format!("{key} = 'lost-update'"));
        let (code, _, error) = seriatim(&["config", "check", file.path().to_str().unwrap()], &[]);
        assert!(code == 3 && error.contains("there is no setting"), "{key}: {error}");
        // If the variable were read, its value would be refused.
        assert_eq!(seriatim(&["config", "show"], &[(variable, "unknown")]).0, 0, "{variable}");
    }
}
