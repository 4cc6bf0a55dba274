//! Backups in a bucket of a real S3 server.

mod drill;

use std::net::SocketAddr;
use std::path::Path;

use seriatim_kit::{Fault, ObjectStore, Proxy, wait_until};
use seriatim_kv::{Db, Table};

use crate::common::observed::Observed;
use crate::common::{Ended, command};

const BACKUP: &str = "s3://backups/shop";

/// An S3 server, and a directory for the test's files.
struct Cloud {
    store: ObjectStore,
    home: tempfile::TempDir,
    /// The address at which the commands reach the server.
    endpoint: SocketAddr,
}

impl Cloud {
    fn start() -> Cloud {
        let home = tempfile::tempdir().unwrap();
        let store = ObjectStore::start(home.path()).unwrap();
        Cloud { endpoint: store.address(), store, home }
    }

    fn behind(mut self, proxy: impl FnOnce(&ObjectStore) -> Proxy) -> (Cloud, Proxy) {
        let proxy = proxy(&self.store);
        self.endpoint = proxy.address();
        (self, proxy)
    }

    fn home(&self) -> &Path {
        self.home.path()
    }

    fn run_with(&self, line: &str, variables: &[(&str, &str)]) -> Ended {
        let mut command = command(&format!("tables {line}"));
        command.envs(ObjectStore::environment(self.endpoint)).envs(variables.iter().copied());
        Ended::after(command.current_dir(self.home()))
    }

    fn run(&self, line: &str) -> Ended {
        self.run_with(line, &[])
    }

    fn serve(&self, flags: &str) -> Observed {
        Observed::start_by(self.home(), flags, |mut serve| {
            serve.envs(ObjectStore::environment(self.endpoint));
            serve
        })
    }

    /// Starts a server that keeps the backup, and waits for the first copy.
    fn serve_with_backup(&self) -> Observed {
        let server = self.serve(&format!("--data data --backup-to {BACKUP}"));
        wait_until("the first copy is there", || !server.lines_with("has a new copy").is_empty());
        server
    }

    /// Puts or deletes a row in the directory `data`, while no server runs.
    fn write_order(&self, value: Option<&str>) {
        let (db, orders) = (Db::open(self.home().join("data")).unwrap(), Table::new("orders"));
        db.init_logged().unwrap();
        let written = db.run(|tx| match value {
            Some(value) => tx.put(&orders, b"1", value.as_bytes()),
            None => tx.delete(&orders, b"1"),
        });
        written.unwrap();
    }

    fn wait_for_row(&self, value: &str) {
        wait_until("the bucket has the row", || self.run(&format!("export --backup {BACKUP}")).out().contains(value));
    }
}

fn plain_proxy(store: &ObjectStore) -> Proxy {
    Proxy::to(store.address()).unwrap()
}

#[test]
fn every_command_takes_a_bucket() {
    let (cloud, _) = Cloud::start().behind(|store| store.bad_link().unwrap());
    cloud.write_order(Some("paid"));
    cloud.run(&format!("backup --data data --to {BACKUP}/ --keep 7d")).prints(0, "the backup is new");
    let moment = cloud.run(&format!("backups {BACKUP} --verify -o json")).ok()["ranges"][0]["to"].clone();
    cloud.write_order(None);
    let put_back = format!("put-back --backup {BACKUP} --at {} --table orders --data data", moment.as_str().unwrap());
    cloud.run(&put_back).prints(0, "");
    cloud.run(&format!("backup --data data --to {BACKUP}")).prints(0, "appended 2 commits");
    cloud.run(&format!("export --backup {BACKUP}")).prints(0, "paid");
    cloud.run(&format!("restore {BACKUP} --to restored")).prints(0, "this is a copy");
    cloud.run("export --data restored").prints(0, "paid");

    std::fs::rename(cloud.home().join("data/store"), cloud.home().join("lost")).unwrap();
    cloud.run(&format!("rebuild --backup {BACKUP} --data data")).prints(0, "");
    // A name with characters that a URL has to encode, below the path of the other backup.
    let salvaged = format!("{BACKUP}/ä+%20");
    cloud.run(&format!("salvage --data data --to {salvaged} --accept-loss")).prints(0, "wrote a backup");
    cloud.run(&format!("export --backup {salvaged}")).prints(0, "paid");
    cloud.run(&format!("backups {BACKUP} --verify")).prints(0, "all checksums are right");
    assert!(!cloud.home().join("s3:").exists());
}

#[test]
fn list_of_more_than_a_thousand_objects_is_read_whole() {
    let cloud = Cloud::start();
    cloud.run("init --data data").prints(0, "");
    let back_up = format!("backup --data data --to {BACKUP} -o json");
    cloud.run(&back_up).ok();
    // These names sort before all files of the backup, and among its catalogs.
    for number in 0..1100 {
        cloud.store.duplicate("shop/backup.json", &format!("shop/catalog-.{number}")).unwrap();
    }
    cloud.write_order(Some("paid"));
    let report = cloud.run(&back_up).ok();
    assert_eq!((&report["copy"], &report["entries"]), (&serde_json::Value::Null, &1.into()));
    cloud.run(&format!("export --backup {BACKUP}")).prints(0, "paid");
}

#[test]
fn mistakes_with_a_bucket_name_their_remedy() {
    let cloud = Cloud::start();
    let list = format!("backups {BACKUP}");
    cloud.run(&list).fails(1, "has no backup.json");
    cloud.run("backups s3://missing/shop").fails(1, "create the bucket");
    cloud.run("backups s3://user:password@host/shop").fails(2, "AWS_ACCESS_KEY_ID");
    let refusal = cloud.run_with(&list, &[("AWS_SECRET_ACCESS_KEY", "wrong")]).fails(1, "check the credentials");
    assert!(!refusal.contains("X-Amz") && !refusal.contains("wrong"), "{refusal}");
    cloud.run_with(&list, &[("AWS_ENDPOINT_URL_S3", "127.0.0.1")]).fails(1, "AWS_ENDPOINT_URL or AWS_REGION");

    let in_file = [("AWS_ACCESS_KEY_ID", ""), ("AWS_SHARED_CREDENTIALS_FILE", "credentials"), ("AWS_PROFILE", "shop")];
    cloud.run_with(&list, &in_file).fails(1, "there are no credentials");
    let variables = ObjectStore::environment(cloud.endpoint).into_iter().filter(|(name, _)| name.contains("KEY"));
    let lines = String::from_iter(variables.map(|(name, value)| format!("{} = {value}\n", name.to_lowercase())));
    std::fs::write(cloud.home().join("credentials"), format!("[shop]\n{lines}")).unwrap();
    cloud.run_with(&list, &in_file).fails(1, "has no backup.json");
}

#[test]
fn bucket_that_is_cut_off_is_an_alarm_until_it_is_back() {
    let (cloud, proxy) = Cloud::start().behind(plain_proxy);
    drop(cloud.serve_with_backup());
    proxy.fault(Fault::Hang);
    let server = cloud.serve(&format!("--data data --backup-to {BACKUP}"));
    server.open(None).put("orders", "1", "paid").unwrap();
    wait_until("the alarm is raised", || server.has_alarm("backup_failing"));
    assert!(server.metrics()["seriatim_tables_backup_lag_seconds"] > 10.0);
    assert!(!server.lines_with("has not caught up").is_empty());
    proxy.fault(Fault::None);
    wait_until("the alarm has ended", || !server.has_alarm("backup_failing"));
    cloud.wait_for_row("paid");
}

#[test]
fn server_takes_the_copy_that_a_command_asks_for() {
    let cloud = Cloud::start();
    cloud.write_order(Some("open"));
    let server = cloud.serve_with_backup();
    let copy = cloud.store.objects("shop").into_iter().find(|name| name.starts_with("copy-")).unwrap();
    cloud.store.lose(&format!("shop/{copy}")).unwrap();
    cloud.run(&format!("backups {BACKUP}")).prints(3, &format!("damaged: {copy}"));
    server.open(None).put("orders", "1", "paid").unwrap();
    let report = cloud.run(&format!("backup --to {BACKUP} --new-copy --addr {} -o json", server.address)).ok();
    assert_eq!((&report["kept_by_another_process"], &report["copy"]["reason"]), (&true.into(), &"asked".into()));
    cloud.run(&format!("export --backup {BACKUP}")).prints(0, "paid");
    cloud
        .run(&format!("backup --to {BACKUP} --follow --addr {}", server.address))
        .fails(1, "another process is writing");
}

#[test]
fn replaced_original_cannot_take_its_backup_back() {
    let cloud = Cloud::start();
    let original = cloud.serve_with_backup();
    cloud.run(&format!("restore {BACKUP} --to restored --replace")).prints(0, "it replaces the original");
    let restored = cloud.serve(&format!("--data restored --backup-to {BACKUP}"));
    restored.open(None).put("orders", "1", "of the replacement").unwrap();
    cloud.wait_for_row("of the replacement");
    original.open(None).put("orders", "1", "of the original").unwrap();
    wait_until("the original is refused", || original.has_alarm("backup_failing"));
    assert!(!original.lines_with("has replaced this database").is_empty());
    cloud.run(&format!("export --backup {BACKUP}")).prints(0, "of the replacement");
    assert!(!restored.has_alarm("backup_failing"));
}
