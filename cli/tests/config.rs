//! Settings from flags, environment and file, and the generated documentation.

use std::process::Command;

use crate::common::{BINARY, Ended, Served, command, run};

fn run_with(line: &str, environment: &[(&str, &str)]) -> Ended {
    Ended::after(command(line).envs(environment.iter().copied()))
}

/// Runs `config check` on a file with this text.
fn check(text: &str) -> Ended {
    let file = file(text);
    run(&format!("config check {}", file.path().display()))
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

#[test]
fn flag_overrides_environment_overrides_file() {
    let file = file("open-max = 10\nwrite-delay-secs = 10\nlabels = \"off\"\n");
    let path = file.path().to_str().unwrap();
    let environment = [("SERIATIM_OPEN_MAX", "20"), ("SERIATIM_WRITE_DELAY_SECS", "20"), ("SERIATIM_CONFIG", path)];
    let shown = run_with("config show --origin --open-max 30", &environment).prints(0, "");
    let line = |name: &str| {
        let line =
            shown.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name} is not in {shown}"));
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(line("open-max"), "open-max = 30 # flag");
    assert_eq!(line("write-delay-secs"), "write-delay-secs = 20 # SERIATIM_WRITE_DELAY_SECS");
    assert_eq!(line("labels"), format!("labels = \"off\" # {path}"));
    assert_eq!(line("storage"), "storage = \"disk\" # default");
}

#[test]
fn address_is_refused_wherever_a_path_is_expected() {
    let directory = tempfile::tempdir().unwrap();
    let run_there = |line: &str| Ended::after(command(line).current_dir(&directory));
    for line in [
        "tables init --data s3://bucket/shop",
        "tables init --data s3:/bucket/shop",
        "tables init --data 127.0.0.1:7650",
        "tables init --data localhost:7650",
        "tables serve --listen 127.0.0.1:0 --backup-to gs://bucket/shop",
        "tables backup --data shop --to backup@vault:/shop",
        "tables export --data shop --to gs://bucket/shop.jsonl",
        "backup create --data shop --to file:///backup",
    ] {
        run_there(line).fails(2, "this is an address");
    }
    run_with("config tables show", &[("SERIATIM_TABLES_BACKUP_TO", "gs://bucket/shop")]).fails(2, "this is an address");
    assert!(check("data = \"s3://bucket/shop\"").errors.contains("this is an address"));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);

    // The way out that the message names also reaches a folder that an earlier release has created.
    run_there("tables init --data ./s3://bucket/shop").prints(0, "");
    assert!(directory.path().join("s3:/bucket/shop/log").is_dir());
    run_there("tables status --data s3://bucket/shop").fails(2, "put ./ before");
    run_there("tables init --data shop-12:30").prints(0, "");
}

#[test]
fn flag_overrides_conflicting_file_settings() {
    let file = file("storage = \"disk\"\ncluster-init = true\n");
    let path = file.path().to_str().unwrap();
    assert!(
        run(&format!("config show -c {path} --dev --join a:1"))
            .prints(0, "dev = true")
            .contains("cluster-init = false")
    );
}

#[test]
fn unknown_or_invalid_setting_is_refused_with_its_file() {
    let refused = |text: &str| {
        let file = file(text);
        let path = file.path().to_str().unwrap().to_owned();
        run(&format!("serve -c {path}")).fails(2, &path);
        run(&format!("config check {path}")).fails(3, &path)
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
    check("tokens = \"/nowhere\"\n").fails(3, "/nowhere");
}

#[test]
fn false_overrides_a_switch_and_conflicting_keys_fail() {
    let switched_on = file("no-busy-poll = true\n");
    let path = switched_on.path().to_str().unwrap();
    run_with(&format!("config show -c {path}"), &[("SERIATIM_NO_BUSY_POLL", "false")])
        .prints(0, "no-busy-poll = false");
    check("dev = true\nstorage = \"disk\"\n").fails(3, "cannot be used with");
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
        check(text).fails(3, why);
    }
}

#[test]
fn setting_that_would_be_ignored_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (line, ignored) in [
        ("serve --dev --data d", "--data"),
        ("serve --storage memory --accept-clock", "--accept-clock"),
        ("serve --peers 127.0.0.1:0 --rack a", "--peers, --rack"),
        ("serve --dev --cluster-init --peers 127.0.0.1:0 --two-racks", "--two-racks"),
        ("tables serve --feed-history-mb 0 --feed-history-secs 9", "--feed-history-secs"),
        ("serve --dev --cluster-init --peers 127.0.0.1:0 --advertise localhost", "--advertise"),
        ("serve --dev --tephra-admin", "--tephra-admin"),
        ("tables serve --dev --data d", "--data"),
        ("tables serve --backup-keep 30d", "--backup-keep"),
        ("tables serve --accept-volatile", "--accept-volatile"),
        ("tables serve --feed-strict-replicas", "--feed-strict-replicas"),
        ("tables serve --threads 2", "--threads"),
        ("tables serve --connections-max 4000000000", "--connections-max"),
        ("tables serve --stores s --feed-history-secs 9", "--feed-history-secs"),
    ] {
        let ended = Ended::after(command(&format!("{line} --listen 127.0.0.1:0")).current_dir(&directory));
        ended.fails(1, &format!("{ignored} would be ignored"));
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);

    // Only the log shows that this directory is no member's.
    let standalone = Served::start(&[]).kill();
    run(&format!("serve --listen 127.0.0.1:0 --rack a --data {}/data", standalone.path().display()))
        .fails(1, "--rack would be ignored");
}

#[test]
fn dev_overrides_no_setting_that_names_lasting_data() {
    for (settings, words) in [("data = 'd'", "data is from"), ("stores = 's'", "cannot be used with")] {
        let file = file(settings);
        run_with(&format!("config tables check {}", file.path().display()), &[("SERIATIM_TABLES_DEV", "true")])
            .fails(3, words);
    }
}

#[test]
fn variable_that_would_be_ignored_is_refused() {
    for (config, variable, remedy) in [
        ("config", "SERIATIM_LISETN", "SERIATIM_LISTEN?"),
        ("config", "SERIATIM_DATA_DIR", "SERIATIM_DATA?"),
        ("config", "SERIATIM_CONFLICT_INDEX", "SERIATIM_CONFLICT_INDEX_MB?"),
        ("config", "SERIATIM_tokens", "SERIATIM_TOKENS?"),
        ("config", "SERIATIM_IO_THREADS", "SERIATIM_THREADS?"),
        ("config", "SERIATIM_SPIN_US", "no such setting"),
        ("config", "SERIATIM_BACKUP_TO", "tables serve"),
        ("config tables", "SERIATIM_TOKENS", "write SERIATIM_TABLES_TOKENS"),
        ("config tables", "SERIATIM_CONFIG", "write SERIATIM_TABLES_CONFIG"),
        ("config tables", "SERIATIM_BACKUP", "SERIATIM_TABLES_BACKUP_TO?"),
        ("config tables", "SERIATIM_TABLES_BACKUP", "SERIATIM_TABLES_BACKUP_TO?"),
        ("config tables", "SERIATIM_TABLES_ZZZ", "config tables default"),
    ] {
        run_with(&format!("{config} show"), &[(variable, "x")]).fails(2, remedy);
    }
    run_with("config tables show --tokens own", &[("SERIATIM_TOKENS", "x")]).prints(0, "");
    run_with("config tables show", &[("SERIATIM_TOKENS", "x"), ("SERIATIM_TABLES_TOKENS", "")]).prints(0, "");
    run_with("config show", &[("SERIATIM_TABLES_DEV", "true")]).prints(0, "dev = false");
}

#[test]
fn variables_of_other_programs_are_left_alone() {
    let of_clients = "TOKEN TOKEN_FILE TLS_CA ADDR HOST URL TIMEOUT_MS";
    let of_kubernetes = "PORT SERVICE_HOST SERVICE_PORT_CLIENT PORT_7600_TCP_ADDR MEMBERS_PORT_7602_TCP TABLES_PORT \
                         TABLES_SERVICE_HOST TABLES_MEMBERS_PORT_7651_TCP_PROTO";
    let of_tests = "BIN ADAPTER CI_CACHE REDIS_SERVER S3_SERVER POSTGRES_PROGRAMS PACKAGES REVISION COMMIT SEED FIRST_SEED \
                    BLESS PERF LEADER_KILLS DRILL_OBJECTS EVERY_OPCODE TEST_NAMES TEST_ALONE CHILD_ROLE THREADS CONFLICT_INDEX_MB";
    for config in ["config", "config tables"] {
        let names = [of_clients, of_kubernetes, of_tests].into_iter().flat_map(str::split_whitespace);
        let variables = names.map(|name| (format!("SERIATIM_{name}"), "3"));
        Ended::after(command(&format!("{config} show")).envs(variables)).prints(0, "");
    }
}

#[test]
fn invalid_log_filter_does_not_silence_the_log() {
    run_with("status --addr unix:none", &[("SERIATIM_LOG", "verbose")]).fails(1, "SERIATIM_LOG is invalid");
}

#[test]
fn server_runs_with_an_unreachable_notify_socket() {
    let mut command = Command::new(BINARY);
    command.env("NOTIFY_SOCKET", "/nowhere");
    let served = Served::start_by(command, tempfile::tempdir().unwrap(), &["--dev", "--conflict-index-mb", "1"]);
    served.connect().begin(Default::default()).unwrap().abort().unwrap();
}

#[test]
fn server_uses_its_settings_file() {
    let file = file("storage = \"lossy\"\nadmin = \"off\"\n");
    let served = Served::start(&["-c", file.path().to_str().unwrap()]);
    assert_eq!(served.admin, None);
    assert!(!served.connect().state().unwrap().durable);
}

#[test]
fn address_in_use_error_names_the_flag() {
    let served = Served::start(&["--dev"]);
    let second = run(&format!("serve --dev --admin off --listen {}", served.address));
    assert!(second.fails(1, "address in use").contains("--listen"));
}

/// The page is written by the program: `seriatim config page > docs/configuration.md`.
#[test]
fn configuration_page_is_up_to_date() {
    let page = run("config page").prints(0, "");
    let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/configuration.md");
    assert!(
        std::fs::read_to_string(kept).unwrap() == page,
        "write the page again: seriatim config page > docs/configuration.md"
    );
}

#[test]
fn completions_and_manual_pages_are_generated() {
    run("completions bash").prints(0, "seriatim__subcmd__serve");
    let directory = tempfile::tempdir().unwrap();
    let code = run(&format!("man {}", directory.path().display())).code;
    assert!(code == 0 && directory.path().join("seriatim-serve.1").exists());
}

#[test]
fn inject_bug_injects_the_bug_and_marks_the_directory() {
    let served = Served::start(&["--inject-bug", "lost-update"]);
    let client = served.connect();
    for tx in [(); 2].map(|()| client.begin(Default::default()).unwrap()) {
        tx.commit(&seriatim_core::ChangeSet::of_writes([&b"k"[..]])).expect("the conflict is missed");
    }
    let again = run(&format!("serve --listen 127.0.0.1:0 --data {}", served.data().display()));
    again.fails(1, "written by a server with an injected bug");
}

#[test]
fn only_a_check_gives_the_tables_a_bug() {
    run("with-bug insert-untested config default").fails(1, "only a check");
}

#[test]
fn file_and_environment_cannot_inject_a_bug() {
    check("inject-bug = 'lost-update'").fails(3, "there is no setting");
    // If the variable were read, its value would be refused.
    assert_eq!(run_with("config show", &[("SERIATIM_INJECT_BUG", "unknown")]).code, 0);
}
