//! The loss of all machines under load. The database comes back from the bucket alone, and the same clients go on.
//!
//! The load runs until one writer has [`OBJECTS_DEFAULT`] objects in the bucket, or as many as `SERIATIM_DRILL_OBJECTS` says.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use seriatim_client::tables::{Committed, ConsumeOptions, FeedFilter, Selection, Tables, Tx};
use seriatim_client::{ClientOptions, Error, StoreName};
use seriatim_kit::{ObjectStore, Port, Process, poll, wait_until};

use super::{BACKUP, Cloud};
use crate::common::observed::samples;
use crate::common::{command, http};
use crate::tables::Site;
use crate::tables::members::{Cluster, Member, SMALL};

const OBJECTS_DEFAULT: usize = 16;
const CUSTOMERS: usize = 2;

/// The table servers of a database, with their disks and stores.
trait Machines {
    fn start(&mut self);
    fn connect(&self) -> Tables;
    fn admin_addresses(&self) -> &[String];
    /// Kills all processes, and removes all their files.
    fn lose(&mut self);
    /// The flags with which a restore fills new machines.
    fn restore_flags(&self) -> String;
}

fn backup_flags() -> String {
    format!("--backup-to {BACKUP} --backup-lag 1s")
}

struct Embedded<'a> {
    cloud: &'a Cloud,
    port: Port,
    admin: Vec<String>,
    process: Option<Process>,
}

impl Machines for Embedded<'_> {
    fn start(&mut self) {
        let own = format!("--data data --listen {} --admin 127.0.0.1:0", self.port.address());
        let mut serve = command(&format!("tables serve {own} {SMALL} {}", backup_flags()));
        serve.envs(ObjectStore::environment(self.cloud.endpoint)).current_dir(self.cloud.home());
        let (process, ports) = seriatim_kit::serve(&mut serve, &self.cloud.home().join("ports")).unwrap();
        self.process = Some(process);
        self.admin = Vec::from_iter(ports.admin);
    }

    fn connect(&self) -> Tables {
        Tables::open(self.port.address().to_string(), ClientOptions::default()).unwrap()
    }

    fn admin_addresses(&self) -> &[String] {
        &self.admin
    }

    fn lose(&mut self) {
        self.process = None;
        fs::remove_dir_all(self.cloud.home().join("data")).unwrap();
    }

    fn restore_flags(&self) -> String {
        "--to data".to_owned()
    }
}

struct Members {
    cluster: Cluster,
    members: Vec<Member>,
    admin: Vec<String>,
}

impl Machines for Members {
    fn start(&mut self) {
        let flags = format!("{SMALL} --admin 127.0.0.1:0 {}", backup_flags());
        self.members = Vec::from_iter((0..3).map(|place| self.cluster.start_with(place, 7650, &flags)));
        self.members.iter_mut().for_each(|member| drop(member.caught_up()));
        self.admin = self.members.iter().map(Member::admin_address).collect();
    }

    fn connect(&self) -> Tables {
        let addresses = Vec::from_iter(self.cluster.hosts.iter().map(|host| format!("{host}:7650")));
        Tables::open(addresses.join(","), self.cluster.options("app")).unwrap()
    }

    fn admin_addresses(&self) -> &[String] {
        &self.admin
    }

    fn lose(&mut self) {
        self.members.clear();
        (0..3).for_each(|place| fs::remove_dir_all(self.cluster.site.path(&format!("data-{place}"))).unwrap());
        self.cluster.site.redis.run(&["FLUSHALL"]).unwrap();
    }

    fn restore_flags(&self) -> String {
        let [settings, data] = ["keys/machine/tables.toml", "data-0"].map(|name| self.cluster.site.path(name));
        format!("--stores {} --to {}", settings.display(), data.display())
    }
}

/// The clients, which are never restarted.
#[derive(Default)]
struct Shop {
    next_order: AtomicU64,
    /// The orders whose commits were acknowledged, each with the time of that.
    placed: Mutex<Vec<(String, Instant)>>,
    is_closing: AtomicBool,
    /// While this is set, the consumer works more slowly than the customers.
    is_billing_slow: AtomicBool,
}

impl Shop {
    /// Returns whether the commit was acknowledged.
    fn place_order(&self, db: &Tables) -> bool {
        let order = format!("{:08}", self.next_order.fetch_add(1, Ordering::SeqCst));
        // The receipt cannot be compressed, so a long run has files that are too large to be merged.
        let receipt = Vec::from_iter(std::iter::repeat_with(|| fastrand::u8(..)).take(1000));
        let placed = db.run(|tx| {
            tx.put("orders", &order, "2 apples")?;
            tx.put("receipts", &order, &receipt)?;
            tx.emit("order placed", &order)
        });
        placed.map(|()| self.placed.lock().unwrap().push((order, Instant::now()))).is_ok()
    }

    fn place_orders(&self, db: &Tables) {
        while !self.is_closing.load(Ordering::SeqCst) {
            self.place_order(db);
            // The pause only sets the rate.
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Invoices the orders until the client is closed, or for a moment after the last order.
    fn bill(&self, db: &Tables, options: ConsumeOptions) -> Result<(), Error> {
        let invoice = |tx: &Tx, commit: &Committed| {
            if self.is_billing_slow.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(8));
            }
            commit.messages.iter().try_for_each(|message| tx.add("invoices", &message.payload, 1))
        };
        let (name, filter) = (StoreName::new("billing").unwrap(), FeedFilter::new().topic("order placed"));
        db.consume(&name, &filter, options, invoice)
    }
}

/// Ends the clients' threads also if the test fails.
struct Closing<'a>(&'a Shop, &'a Tables);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.is_closing.store(true, Ordering::SeqCst);
        self.1.close();
    }
}

/// The value of a metric on each server.
fn stated(machines: &dyn Machines, metric: &str) -> Vec<f64> {
    machines.admin_addresses().iter().map(|admin| samples(&http(admin, "GET /metrics", &[]).1)[metric]).collect()
}

/// The least lag that a server states.
fn stated_lag(machines: &dyn Machines) -> Duration {
    stated(machines, "seriatim_tables_backup_lag_seconds").into_iter().map(Duration::from_secs_f64).min().unwrap()
}

/// Whether a server states that the database has a backup.
fn has_backup(machines: &dyn Machines) -> bool {
    stated(machines, "seriatim_tables_last_backup_timestamp_seconds").iter().any(|time| *time > 0.0)
}

/// Members that start together each make a first step, which does not bring the backup forward.
fn objects_of_newest_term(cloud: &Cloud) -> usize {
    let names = cloud.store.objects("shop");
    let term = names.iter().rev().find_map(|name| name.strip_prefix("claim-"));
    names.iter().filter(|name| term.is_some_and(|term| name.contains(term))).count()
}

fn drill(cloud: &Cloud, machines: &mut dyn Machines) {
    let objects = env::var("SERIATIM_DRILL_OBJECTS").map_or(OBJECTS_DEFAULT, |count| count.parse().unwrap());
    machines.start();
    let (shop, db, billing) = (Shop::default(), machines.connect(), machines.connect());
    shop.bill(&billing, ConsumeOptions::default().until_idle(Duration::ZERO)).unwrap();
    shop.is_billing_slow.store(true, Ordering::SeqCst);
    let (protected_at, lost_at, invoices_in_backup) = thread::scope(|scope| {
        let closing = Closing(&shop, &billing);
        let customers = [(); CUSTOMERS].map(|()| scope.spawn(|| shop.place_orders(&db)));
        let consumer = scope.spawn(|| shop.bill(&billing, ConsumeOptions::default()));
        // The number of objects does not show that the first copy is finished.
        let has_enough = || (objects_of_newest_term(cloud) >= objects && has_backup(machines)).then_some(());
        poll(Duration::from_secs(60 + 2 * objects as u64), Duration::from_millis(50), has_enough)
            .expect("enough objects");
        // The loss is not to follow a step at once.
        thread::sleep(Duration::from_millis(fastrand::u64(..500)));
        let protected_at = Instant::now() - stated_lag(machines);
        let lost_at = Instant::now();
        machines.lose();

        cloud.run(&format!("restore {BACKUP} {} --replace", machines.restore_flags())).prints(0, "billing@consumer");
        let invoices_in_backup = cloud.run(&format!("export --backup {BACKUP} --table invoices")).out().lines().count();
        machines.start();
        shop.is_billing_slow.store(false, Ordering::SeqCst);
        let back_at = Instant::now();
        let new_orders = || shop.placed.lock().unwrap().iter().filter(|(_, at)| *at > back_at).count();
        wait_until("the customers go on", || new_orders() >= 20);
        shop.is_closing.store(true, Ordering::SeqCst);
        customers.into_iter().for_each(|customer| customer.join().unwrap());
        // Reading all keys again and again would keep the server from the consumer's backlog.
        assert!(shop.place_order(&db), "the last order has failed");
        let last = shop.placed.lock().unwrap().last().unwrap().0.clone();
        let is_billed = || (consumer.is_finished() || db.get("invoices", &last).unwrap().is_some()).then_some(());
        poll(Duration::from_secs(60 + objects as u64), Duration::from_millis(200), is_billed).expect("all invoices");
        assert!(!consumer.is_finished(), "{:?}", consumer.join());
        drop(closing);
        (protected_at, lost_at, invoices_in_backup)
    });

    let orders = db.keys(&Selection::table("orders")).unwrap();
    let orders = BTreeSet::from_iter(orders.into_iter().map(|key| String::from_utf8(key).unwrap()));
    let invoices = db.scan(&Selection::table("invoices")).unwrap();
    let billed = invoices.iter().map(|invoice| &invoice.key[..]);
    assert!(billed.eq(orders.iter().map(String::as_bytes)), "the orders and the invoices differ");
    assert!(invoices.iter().all(|invoice| invoice.value == 1_i64.to_be_bytes()), "an order has several invoices");
    let placed = shop.placed.into_inner().unwrap();
    let lost = Vec::from_iter(placed.iter().filter(|(order, _)| !orders.contains(order)).map(|(_, at)| *at));
    assert!(lost.iter().all(|at| *at > protected_at), "the loss is beyond the stated lag");
    let restored = placed.iter().filter(|(order, at)| *at < lost_at && orders.contains(order)).count();
    assert!(restored > invoices_in_backup, "the consumer has not lagged");
    let loss = lost.iter().min().map(|oldest| lost_at.saturating_duration_since(*oldest)).unwrap_or_default();
    println!(
        "{restored} orders came back with {invoices_in_backup} invoices; {} orders of the last {loss:.1?} were lost, at \
         a stated lag of {:.0?}; now {} orders have one invoice each",
        lost.len(),
        lost_at - protected_at,
        orders.len(),
    );

    let newest = &placed.last().unwrap().0;
    let has_newest = || cloud.run(&format!("export --backup {BACKUP} --table orders --key {newest}"));
    wait_until("the backup goes on", || has_newest().out().contains("apples"));
    cloud.run(&format!("backups {BACKUP} --verify")).prints(0, "then the database was restored or replaced");
}

fn drill_embedded(cloud: &Cloud) {
    drill(cloud, &mut Embedded { cloud, port: Port::reserve().unwrap(), admin: Vec::new(), process: None });
}

fn drill_members(cloud: &Cloud) {
    let mut cluster = Cluster::set_up(Site::start(), 3);
    cluster.environment = ObjectStore::environment(cloud.endpoint);
    drill(cloud, &mut Members { cluster, members: Vec::new(), admin: Vec::new() });
}

fn cloud_behind_bad_link() -> Cloud {
    Cloud::start().behind(|store| store.bad_link().unwrap()).0
}

#[test]
fn embedded_database_comes_back() {
    drill_embedded(&Cloud::start());
}

#[test]
fn embedded_database_comes_back_over_a_bad_link() {
    drill_embedded(&cloud_behind_bad_link());
}

#[test]
fn three_members_come_back() {
    drill_members(&Cloud::start());
}

#[test]
fn three_members_come_back_over_a_bad_link() {
    drill_members(&cloud_behind_bad_link());
}
