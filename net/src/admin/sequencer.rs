//! What an admin port tells of a sequencer in its own process: a server, or the built-in sequencer of a table server.
//!
//! Metrics and alarms are read without the sequencer's help. A list of transactions, an invalidation and a probe with a
//! commit are requests to the sequencer, and only one of them is under way at a time.

use std::sync::Arc;
use std::time::Instant;

use hyper::StatusCode;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use seriatim_core::text::with_causes;
use seriatim_core::{BeginOptions, ChangeSet, HotId, Status, WritePointer};
use seriatim_engine::driver::{SequencerReports, describe_open};
use seriatim_engine::{Clock, Count, Counts, Embedded, Failure, SystemClock};
use seriatim_wire::{
    Alarm, AlarmInfo, Alarms, ListKind, ListRequest, Members, Reply as Answer, TransactionInfo, request as ask,
};
use tokio::sync::Mutex;

use super::http::{Reply, health, text};
use super::internal_client::{InternalClient, Refused, unavailable, unexpected};
use super::metrics::ServerMetrics;
use super::status::{self, About, Names};
use crate::monitoring::saturation::SaturationCounts;
use crate::mutex::lock;
use crate::pipeline::InternalAccess;
use crate::server::Server;

/// Number of open transactions listed.
const OLDEST_SHOWN: u32 = 10;

/// A handle with which an admin port observes a sequencer in the same process.
pub struct Sequencer {
    source: Source,
    reports: SequencerReports,
    hot_ids: Box<dyn Fn() -> Vec<HotId> + Send + Sync>,
    worker_requests: Arc<Count>,
    saturation: Arc<SaturationCounts>,
    pub(super) about: About,
    /// Held during a request to the sequencer.
    turn: Arc<Mutex<()>>,
    started: Instant,
}

enum Source {
    Server(InternalAccess),
    Embedded(Embedded),
}

/// The oldest open transactions.
struct Oldest {
    transactions: Vec<TransactionInfo>,
    /// The sequencer's logged time, which may be far from this machine's wall clock.
    now_ms: u64,
}

impl Sequencer {
    /// Observes a server. Take the handle before the server is run.
    pub fn of_server(server: &Server) -> Sequencer {
        let internal = server.internal();
        Sequencer {
            reports: internal.reports.clone(),
            hot_ids: Box::new(server.hot_ids()),
            worker_requests: server.worker_requests(),
            saturation: server.saturation(),
            about: About {
                address: server.address().to_string(),
                store: server.store().to_string(),
                storage: server.write_path().to_owned(),
                durable: server.is_durable(),
                asks_for_tokens: internal.asks_for_tokens,
            },
            source: Source::Server(internal),
            turn: Arc::default(),
            started: Instant::now(),
        }
    }

    /// Observes the built-in sequencer of the table server at `address`, and turns its metrics and alarms on.
    pub(super) fn of_embedded(
        embedded: &Embedded,
        address: String,
        durable: bool,
        asks_for_tokens: bool,
    ) -> Result<Sequencer, Failure> {
        let (store, storage) = (embedded.sequencer_id().to_string(), embedded.storage()?);
        let for_hot_ids = embedded.clone();
        Ok(Sequencer {
            source: Source::Embedded(embedded.clone()),
            reports: embedded.reports()?,
            hot_ids: Box::new(move || for_hot_ids.hot_ids()),
            worker_requests: Arc::default(),
            saturation: Arc::default(),
            about: About { address, store, storage, durable, asks_for_tokens },
            turn: Arc::default(),
            started: Instant::now(),
        })
    }

    pub(super) fn counts(&self) -> &Arc<Counts> {
        &self.reports.counts
    }

    pub(super) fn is_embedded(&self) -> bool {
        matches!(self.source, Source::Embedded(_))
    }

    /// The rejected connections of the sequencer's own port, by reason. `None` if it has no port.
    pub(super) fn rejections(&self) -> Option<Arc<[Count]>> {
        let Source::Server(internal) = &self.source else { return None };
        let rejections: Arc<[Count]> = internal.rejections.clone();
        Some(rejections)
    }

    /// Adds the sequencer's metrics to a registry.
    pub(super) fn register(&self, registry: &mut Registry) {
        let tephra = match &self.source {
            Source::Server(internal) => internal.tephra.clone(),
            Source::Embedded(_) => None,
        };
        let (reports, worker_requests) = (self.reports.clone(), self.worker_requests.clone());
        let saturation = self.saturation.clone();
        registry.register_collector(Box::new(ServerMetrics { reports, worker_requests, saturation, tephra }));
    }

    /// The body of a sequencer's `/status`.
    pub(super) async fn status(&self, revision: &str, names: Names) -> Value {
        let (up, wall_ms) = (self.started.elapsed().as_millis() as u64, SystemClock::default().wall_ms());
        // If the pipeline does not reply, the metrics are still reported.
        let members = self.members().await.unwrap_or_default();
        let mut status = status::status(&self.about, self.counts(), up, wall_ms, members.as_ref());
        status["histograms"]["begin_wait_us"] = status::histogram(&self.saturation.begin_wait);
        status["histograms"]["turn_us"] = status::histogram(&self.saturation.turn_time);
        status["revision"] = revision.into();
        let cleaning = lock(&self.reports.cleaning).clone();
        status["cleaning"] = status::cleaning(&cleaning);
        status["feeds"] = status::feeds(&self.reports.feeds.get(), names);
        status
    }

    /// Queries the cluster's members; `None` outside a cluster.
    async fn members(&self) -> Result<Option<Members>, Refused> {
        let Source::Server(internal) = &self.source else { return Ok(None) };
        if self.counts().voters.get() == 0 {
            return Ok(None);
        }
        let mut client = InternalClient::connect(internal, &self.turn, None).await?;
        let asked = client.ask(ask::members, |reply| match reply {
            Answer::Members(members) => Ok(members),
            other => Err(unexpected(&other)),
        });
        asked.await?.map(Some).map_err(unavailable)
    }

    /// The body of `/transactions`.
    pub(super) async fn transactions(&self, names: Names) -> Result<Value, Refused> {
        let Oldest { transactions, now_ms } = match &self.source {
            Source::Server(internal) => oldest_of_server(internal, &self.turn).await?,
            Source::Embedded(embedded) => self.call(embedded, oldest_of_embedded).await?,
        };
        let listed = Vec::from_iter(transactions.iter().map(|open| status::transaction(open, now_ms, names)));
        Ok(json!({ "transactions": listed }))
    }

    /// Invalidates a transaction. A server checks `token`, if there is one, as it does that of a client.
    pub(super) async fn invalidate(&self, tx: WritePointer, token: Option<&str>) -> Result<Value, Refused> {
        let status = match &self.source {
            Source::Server(internal) => {
                InternalClient::connect(internal, &self.turn, token).await?.invalidate(tx).await?
            }
            Source::Embedded(embedded) => {
                let invalidate = move |embedded: &Embedded| {
                    embedded.invalidate(tx).map_err(|error| with_causes(&error))?;
                    Ok(embedded.status(tx))
                };
                self.call(embedded, invalidate).await?
            }
        };
        match status {
            Status::Invalid(_) => Ok(json!({ "status": status::name(status) })),
            _ => Err(Refused(StatusCode::CONFLICT, format!("the transaction is {} already", status::name(status)))),
        }
    }

    /// The body of `/conflicts`, with the same data as `seriatim tx conflicts -o json`.
    pub(super) fn conflicts(&self, names: Names) -> Value {
        let row = |hot: HotId| {
            let (id, label) = (format!("{:#018x}", hot.id.0), names.show(hot.label.as_deref()));
            json!({ "change_id": id, "conflicts": hot.conflicts, "overestimate": hot.overestimate, "label": label })
        };
        let rows: Vec<_> = (self.hot_ids)().into_iter().map(row).collect();
        json!({ "change_ids": rows })
    }

    /// The failure of a probe, if the disk is in trouble, one of `more` alarms is active, or the sequencer is stuck.
    pub(super) async fn failure(&self, more: &[AlarmInfo]) -> Option<Reply> {
        // An embedded sequencer takes no sample while a caller waits for the disk, which is no reason to fail a probe.
        if !self.is_embedded() {
            let health = health(&self.counts().keeps).await;
            if health.status() != StatusCode::OK {
                return Some(health);
            }
        }
        let alarms = Alarms(self.counts().alarms.get());
        let of_disk = [Alarm::DiskFull.into(), AlarmInfo::DISK_FAILING, AlarmInfo::DISK_STALLED];
        let alarm = of_disk.iter().chain(more).find(|alarm| alarms.contains(**alarm))?;
        Some(text(StatusCode::SERVICE_UNAVAILABLE, format!("{alarm}; {}\n", alarm.next_step())))
    }

    /// Probe for rolling restarts: whether this sequencer can do its part in a quorum.
    pub(super) async fn caught_up(&self) -> Reply {
        if let Some(failure) = self.failure(&[]).await {
            return failure;
        }
        match &self.source {
            Source::Server(internal) if let Some(why) = internal.catch_up.obstacle() => {
                text(StatusCode::SERVICE_UNAVAILABLE, why + "\n")
            }
            _ => text(StatusCode::OK, "ok\n"),
        }
    }

    /// The failure of a probe, if an empty transaction cannot be committed.
    pub(super) async fn failure_to_commit(&self) -> Option<Reply> {
        let committed = match &self.source {
            Source::Server(internal) => match InternalClient::connect(internal, &self.turn, None).await {
                Ok(mut client) => client.commit_empty().await,
                Err(refused) => Err(refused),
            },
            Source::Embedded(embedded) => self.call(embedded, commit_empty).await,
        };
        let Refused(status, why) = committed.err()?;
        Some(text(status, format!("a transaction could not be committed: {why}\n")))
    }

    /// Makes a call that may wait for the disk, on another thread. The call keeps its turn even if the HTTP request is
    /// given up, so a disk that hangs takes one thread.
    async fn call<T: Send + 'static>(
        &self,
        embedded: &Embedded,
        call: impl FnOnce(&Embedded) -> Result<T, String> + Send + 'static,
    ) -> Result<T, Refused> {
        let (embedded, turn) = (embedded.clone(), self.turn.clone().lock_owned().await);
        let called = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            call(&embedded)
        });
        called.await.map_err(|error| unavailable(error.to_string()))?.map_err(unavailable)
    }
}

async fn oldest_of_server(internal: &InternalAccess, turn: &Mutex<()>) -> Result<Oldest, Refused> {
    let mut client = InternalClient::connect(internal, turn, None).await?;
    let list = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: OLDEST_SHOWN };
    let time = client.ask(ask::state, |reply| match reply {
        Answer::State(state) => Ok(state.server_time_ms),
        other => Err(unexpected(&other)),
    });
    let now_ms = time.await?.map_err(unavailable)?;
    let asked = client.ask(
        |out, id| ask::list(out, id, &list),
        |reply| match reply {
            Answer::List(listed) => Ok(listed.collect::<Vec<TransactionInfo>>()),
            other => Err(unexpected(&other)),
        },
    );
    Ok(Oldest { transactions: asked.await?.map_err(unavailable)?, now_ms })
}

fn oldest_of_embedded(embedded: &Embedded) -> Result<Oldest, String> {
    // On a full disk the list lacks the newest begins, and is still worth showing.
    drop(embedded.publish_decided());
    let listed = embedded.lend_log(|log, now| {
        let open = log.published().open_pointers_from(WritePointer(0)).filter_map(|tx| log.core().view(tx));
        let transactions = open.take(OLDEST_SHOWN as usize).map(|open| describe_open(&open, log.core(), now)).collect();
        (Oldest { transactions, now_ms: now.wall_ms }, log)
    });
    listed.map_err(|failure| with_causes(&failure))
}

fn commit_empty(embedded: &Embedded) -> Result<(), String> {
    // A deferred transaction leaves nothing behind if the probe is interrupted.
    let options = BeginOptions { deferred: true, ..BeginOptions::default() };
    let begun = embedded.begin_registered(&options, Some("admin port"), None).map_err(|error| with_causes(&error))?;
    embedded.commit(begun.first, &ChangeSet::default()).map(drop).map_err(|error| with_causes(&error))
}
