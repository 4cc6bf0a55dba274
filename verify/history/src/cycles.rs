//! Finds and classifies cycles in the dependency graph.
//!
//! | edges of the cycle | kind |
//! |---|---|
//! | write-write only | write-cycle |
//! | write-write and write-read | circular-flow |
//! | one anti-dependency | read-skew, or lost-update if all edges concern one key |
//! | several anti-dependencies, none adjacent | long-fork |
//! | adjacent anti-dependencies | write-skew: allowed, unless all transactions are serializable |
//!
//! Snapshot isolation rules out the first four and allows the last. An anti-dependency only means that the reader began
//! before the writer committed, so two in a row do not put their transactions in commit order.
//!
//! Strongly connected components are found in linear time. Each then gets a bounded number of breadth-first searches
//! for cycles. Counts are therefore lower bounds, and in a large component cycles of one kind may hide another kind.

use std::collections::VecDeque;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::anomaly::Kind;
use crate::findings::{Findings, member};
use crate::graph::{Dependency, Edge, Graph, Node, Rule, transaction};
use crate::history::History;
use crate::row::Isolation;
use crate::versions::{Source, Versions};

/// Maximum number of cycle searches in one component.
const SEARCHES_MAX: usize = 64;

/// The edges of a cycle, each with its source transaction.
type Cycle = Vec<(u32, Edge)>;

/// Reports forbidden cycles. Returns the number of components that contain only allowed write skew.
pub fn check(history: &History, versions: &Versions, phantoms: &[(u32, Edge)], findings: &mut Findings<'_>) -> u64 {
    lost_updates(history, versions, findings);
    let graph = Graph::new(history, versions, phantoms);
    let committed: Vec<u32> =
        history.transactions().map(|(number, _)| u32::from(versions.is_committed(number))).collect();
    let all = graph.components(Rule::All, &committed);
    if all.is_empty() {
        return 0;
    }
    // Every cycle is within one of these components.
    let mut groups = vec![0; history.len()];
    for (group, component) in (1..).zip(&all) {
        component.iter().for_each(|node| groups[transaction(*node) as usize] = group);
    }
    let mut anomalous = FxHashSet::default();
    let mut cycles = Cycles { history, graph: &graph, groups: &groups, findings, anomalous: &mut anomalous };
    cycles.one_per_component(Kind::WriteCycle, Rule::Overwrites, Dependency::WriteWrite);
    cycles.one_per_component(Kind::CircularFlow, Rule::Flow, Dependency::WriteRead);
    cycles.skews();
    let serializable: Vec<u32> = (0..)
        .zip(&groups)
        .map(|(tx, group)| if history.transaction(tx).isolation == Isolation::Serializable { *group } else { 0 })
        .collect();
    Cycles { groups: &serializable, ..cycles }.write_skews();
    (all.len() - anomalous.len()) as u64
}

/// Reports every read-modify-write that did not overwrite the version it read.
fn lost_updates(history: &History, versions: &Versions, findings: &mut Findings<'_>) {
    for (number, tx) in history.transactions().filter(|(number, _)| versions.is_committed(*number)) {
        let range = history.read_range(number);
        for (read, source) in history.reads()[range.clone()].iter().zip(versions.sources(range)) {
            let Some(ours) =
                versions.position(read.key, number).filter(|_| history.write_of(number, read.key).is_some())
            else {
                continue;
            };
            let of_key = versions.of(read.key);
            let after = match *source {
                Source::Writer(writer) => versions.position(read.key, writer).map(|position| position + 1),
                Source::Nothing => versions.before_empty_read(history, read.key, tx.snapshot.csn),
                _ => None,
            };
            let Some(lost) = after.filter(|after| *after < ours).map(|after| of_key[after]) else { continue };
            findings.add(Kind::LostUpdate, &[number, lost], &[read.key], || {
                let (tx, lost) = (member(history, number), member(history, lost));
                format!("{tx} read {0:?}, missed that {lost} overwrote it, and overwrote {lost}", history.key(read.key))
            });
        }
    }
}

struct Cycles<'a, 'f> {
    history: &'a History,
    graph: &'a Graph,
    groups: &'a [u32],
    findings: &'a mut Findings<'f>,
    /// Groups in which an anomaly was found.
    anomalous: &'a mut FxHashSet<u32>,
}

impl Cycles<'_, '_> {
    /// Reports, for each component, the shortest cycle found that has an edge of kind `dependency`.
    fn one_per_component(&mut self, kind: Kind, rule: Rule, dependency: Dependency) {
        for component in self.graph.components(rule, self.groups) {
            if let Some(cycle) = self.cycles_in(&component, rule, dependency).into_iter().min_by_key(Vec::len) {
                self.report(kind, &cycle);
            }
        }
    }

    /// Reports cycles whose anti-dependencies are not adjacent.
    fn skews(&mut self) {
        for component in self.graph.components(Rule::NoAdjacentReadWrite, self.groups) {
            for cycle in self.cycles_in(&component, Rule::NoAdjacentReadWrite, Dependency::ReadWrite) {
                let missed = cycle.iter().filter(|(_, edge)| edge.dependency == Dependency::ReadWrite).count();
                let key = cycle[0].1.key;
                if cycle.iter().all(|(_, edge)| edge.key == key && edge.dependency != Dependency::WriteRead)
                    && missed == 1
                {
                    // `lost_updates` has already reported this cycle.
                    self.anomalous.insert(self.groups[cycle[0].0 as usize]);
                } else {
                    self.report(if missed == 1 { Kind::ReadSkew } else { Kind::LongFork }, &cycle);
                }
            }
        }
    }

    /// Reports cycles with adjacent anti-dependencies, among the transactions in `self.groups`.
    fn write_skews(&mut self) {
        for component in self.graph.components(Rule::All, self.groups) {
            let misses = |(_, edge): &(u32, Edge)| edge.dependency == Dependency::ReadWrite;
            let in_a_row =
                |cycle: &Cycle| (0..cycle.len()).any(|at| misses(&cycle[at]) && misses(&cycle[(at + 1) % cycle.len()]));
            let cycles = self.cycles_in(&component, Rule::All, Dependency::ReadWrite);
            for cycle in cycles.into_iter().filter(in_a_row) {
                self.report(Kind::WriteSkew, &cycle);
            }
        }
    }

    /// The shortest cycles through a component's edges of kind `dependency`, one for each set of transactions.
    fn cycles_in(&self, component: &[Node], rule: Rule, dependency: Dependency) -> Vec<Cycle> {
        let within: FxHashSet<Node> = component.iter().copied().collect();
        let steps = component.iter().flat_map(|from| {
            let edges = self.graph.edges(transaction(*from)).iter().filter(move |edge| edge.dependency == dependency);
            edges.filter_map(|edge| Some((*from, *edge, rule.step(*from, edge)?)))
        });
        let steps = steps.filter(|(_, _, to)| within.contains(to)).take(SEARCHES_MAX);
        let mut seen = FxHashSet::default();
        let mut cycles = Vec::new();
        for (from, edge, to) in steps {
            let Some(mut cycle) = self.path(to, from, rule, &within) else { continue };
            cycle.insert(0, (transaction(from), edge));
            let mut members: Vec<u32> = cycle.iter().map(|(tx, _)| *tx).collect();
            members.sort_unstable();
            if seen.insert(members) {
                cycles.push(cycle);
            }
        }
        cycles
    }

    /// The shortest path between two nodes of a component.
    fn path(&self, from: Node, to: Node, rule: Rule, within: &FxHashSet<Node>) -> Option<Cycle> {
        let mut predecessors: FxHashMap<Node, (Node, Edge)> = FxHashMap::default();
        let mut queue = VecDeque::from([from]);
        while let Some(at) = queue.pop_front() {
            if at == to {
                let mut path = Vec::new();
                let mut at = at;
                while at != from {
                    let (before, edge) = predecessors[&at];
                    path.push((transaction(before), edge));
                    at = before;
                }
                path.reverse();
                return Some(path);
            }
            for edge in self.graph.edges(transaction(at)) {
                let Some(next) = rule.step(at, edge).filter(|next| *next != from && within.contains(next)) else {
                    continue;
                };
                predecessors.entry(next).or_insert_with(|| {
                    queue.push_back(next);
                    (at, *edge)
                });
            }
        }
        None
    }

    fn report(&mut self, kind: Kind, cycle: &Cycle) {
        self.anomalous.insert(self.groups[cycle[0].0 as usize]);
        let members: Vec<u32> = cycle.iter().map(|(tx, _)| *tx).collect();
        let keys: Vec<u32> = cycle.iter().map(|(_, edge)| edge.key).collect();
        let history = self.history;
        self.findings.add(kind, &members, &keys, || {
            let steps = cycle.iter().map(|(from, edge)| {
                let has_read_key = history.reads()[history.read_range(*from)].iter().any(|read| read.key == edge.key);
                let (from, to) = (member(history, *from), member(history, edge.to));
                let key = history.key(edge.key);
                match edge.dependency {
                    Dependency::WriteWrite => format!("{to} overwrote {key:?} of {from}"),
                    Dependency::WriteRead => format!("{to} read {key:?} of {from}"),
                    Dependency::ReadWrite if !has_read_key => {
                        format!("{from} scanned a range and missed that {to} wrote {key:?} there")
                    }
                    Dependency::ReadWrite if history.write_of(edge.to, edge.key).is_none() => {
                        format!("{from} read {key:?} before {to} found it expired")
                    }
                    Dependency::ReadWrite => format!("{from} read {key:?} and missed that {to} overwrote it"),
                }
            });
            steps.collect::<Vec<_>>().join("; ")
        });
    }
}
