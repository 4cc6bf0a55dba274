//! The dependency graph of a history, and its strongly connected components.
//!
//! An edge from A to B means that A precedes B in every serial order that explains the history: B overwrote or read A's
//! version, or A read a version that B overwrote.

use std::ops::Range;

use crate::history::History;
use crate::versions::{Source, Versions};

/// The kind of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// The target overwrote the source's version.
    WriteWrite,
    /// The target read the source's version.
    WriteRead,
    /// Anti-dependency: the source read a version that the target overwrote.
    ReadWrite,
}

/// An edge, without its source.
#[derive(Clone, Copy, Debug)]
pub struct Edge {
    pub to: u32,
    pub key: u32,
    pub dependency: Dependency,
}

/// All edges, grouped by source.
pub struct Graph {
    starts: Vec<usize>,
    edges: Vec<Edge>,
}

/// A search state: a transaction and, in the lowest bit, whether an anti-dependency led to it. See [`Rule`].
pub type Node = u32;

/// The paths that a search may follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// All edges.
    All,
    /// Write-write edges only.
    Overwrites,
    /// Write-write and write-read edges.
    Flow,
    /// All edges, but no two anti-dependencies in a row. Snapshot isolation rules out such cycles.
    NoAdjacentReadWrite,
}

impl Rule {
    /// The node that `edge` leads to, if the rule allows following it.
    pub fn step(self, from: Node, edge: &Edge) -> Option<Node> {
        let has_missed = from % 2 == 1;
        let misses = edge.dependency == Dependency::ReadWrite;
        let allowed = match self {
            Rule::All => true,
            Rule::Overwrites => edge.dependency == Dependency::WriteWrite,
            Rule::Flow => !misses,
            Rule::NoAdjacentReadWrite => !(has_missed && misses),
        };
        allowed.then_some(edge.to * 2 + u32::from(misses && self == Rule::NoAdjacentReadWrite))
    }
}

/// The node of a transaction at the start of a walk.
pub fn node(tx: u32) -> Node {
    tx * 2
}

/// The transaction of a node.
pub fn transaction(node: Node) -> u32 {
    node / 2
}

impl Graph {
    /// Builds the graph of all transactions that count as committed. `phantoms` are further edges, each with its source.
    pub fn new(history: &History, versions: &Versions, phantoms: &[(u32, Edge)]) -> Graph {
        let mut starts = vec![0; history.len() + 1];
        each_edge(history, versions, |from, _| starts[from as usize + 1] += 1);
        for (from, _) in phantoms {
            starts[*from as usize + 1] += 1;
        }
        for tx in 1..starts.len() {
            starts[tx] += starts[tx - 1];
        }
        let mut next = starts.clone();
        let nothing = Edge { to: 0, key: 0, dependency: Dependency::WriteRead };
        let mut edges = vec![nothing; starts[history.len()]];
        let mut add = |from: u32, edge| {
            edges[next[from as usize]] = edge;
            next[from as usize] += 1;
        };
        each_edge(history, versions, &mut add);
        for (from, edge) in phantoms {
            add(*from, *edge);
        }
        Graph { starts, edges }
    }

    /// The edges that leave a transaction.
    pub fn edges(&self, tx: u32) -> &[Edge] {
        &self.edges[self.range(tx)]
    }

    fn range(&self, tx: u32) -> Range<usize> {
        self.starts[tx as usize]..self.starts[tx as usize + 1]
    }

    /// The strongly connected components with more than one node. `groups` assigns each transaction a group that paths
    /// may not leave; group 0 excludes the transaction.
    ///
    /// Tarjan's algorithm with an explicit stack, in linear time.
    pub fn components(&self, rule: Rule, groups: &[u32]) -> Vec<Vec<Node>> {
        let mut search = Search {
            graph: self,
            rule,
            groups,
            found: vec![0; groups.len() * 2],
            lowest: vec![0; groups.len() * 2],
            count: 0,
            open: Vec::new(),
            components: Vec::new(),
        };
        for (tx, group) in (0..).zip(groups) {
            if *group != 0 && search.found[node(tx) as usize] == 0 {
                search.from(node(tx));
            }
        }
        search.components
    }
}

/// Calls `add` with the source of each edge that follows from a read or a write of a single key, and with the edge.
pub fn each_edge(history: &History, versions: &Versions, mut add: impl FnMut(u32, Edge)) {
    for key in 0..history.keys() as u32 {
        for pair in versions.of(key).windows(2) {
            add(pair[0], Edge { to: pair[1], key, dependency: Dependency::WriteWrite });
        }
    }
    for reported in history.overwrites().iter().filter(|reported| versions.is_committed(reported.by)) {
        let before =
            history.with_pointer(reported.pointer).filter(|before| versions.position(reported.key, *before).is_some());
        if let Some(before) = before.filter(|before| *before != reported.by) {
            add(before, Edge { to: reported.by, key: reported.key, dependency: Dependency::WriteWrite });
        }
    }
    for (reader, tx) in history.transactions().filter(|(number, _)| versions.is_committed(*number)) {
        let range = history.read_range(reader);
        for (read, source) in history.reads()[range.clone()].iter().zip(versions.sources(range)) {
            let key = read.key;
            let of_key = versions.of(key);
            let after = match *source {
                Source::Own | Source::Unwritten => continue,
                Source::Writer(writer) => {
                    // `reads` reports a writer that did not commit.
                    let Some(position) = versions.position(key, writer) else { continue };
                    add(writer, Edge { to: reader, key, dependency: Dependency::WriteRead });
                    position + 1
                }
                Source::Nothing => match versions.before_empty_read(history, key, tx.snapshot.csn) {
                    Some(after) => after,
                    None => continue,
                },
            };
            if let Some(next) = of_key.get(after).filter(|next| **next != reader) {
                add(reader, Edge { to: *next, key, dependency: Dependency::ReadWrite });
            }
        }
    }
}

/// The state of Tarjan's algorithm.
struct Search<'a> {
    graph: &'a Graph,
    rule: Rule,
    groups: &'a [u32],
    /// Discovery index of each node, from 1; 0 if unvisited.
    found: Vec<u32>,
    /// Low-link of each node; 0 once its component is complete.
    lowest: Vec<u32>,
    count: u32,
    /// Nodes whose component is not complete.
    open: Vec<Node>,
    components: Vec<Vec<Node>>,
}

impl Search<'_> {
    fn enter(&mut self, node: Node, path: &mut Vec<(Node, usize)>) {
        self.count += 1;
        self.found[node as usize] = self.count;
        self.lowest[node as usize] = self.count;
        self.open.push(node);
        path.push((node, 0));
    }

    fn from(&mut self, root: Node) {
        let mut path = Vec::new();
        self.enter(root, &mut path);
        while let Some((node, tried)) = path.last_mut() {
            let node = *node;
            let tx = transaction(node);
            if let Some(edge) = self.graph.edges(tx).get(*tried) {
                *tried += 1;
                if self.groups[edge.to as usize] != self.groups[tx as usize] {
                    continue;
                }
                let Some(next) = self.rule.step(node, edge) else { continue };
                if self.found[next as usize] == 0 {
                    self.enter(next, &mut path);
                } else if self.lowest[next as usize] != 0 {
                    self.lowest[node as usize] = self.lowest[node as usize].min(self.found[next as usize]);
                }
            } else {
                path.pop();
                if let Some((parent, _)) = path.last() {
                    self.lowest[*parent as usize] = self.lowest[*parent as usize].min(self.lowest[node as usize]);
                }
                if self.lowest[node as usize] == self.found[node as usize] {
                    self.close(node);
                }
            }
        }
    }

    /// Completes the component whose root is `first`.
    fn close(&mut self, first: Node) {
        let start =
            self.open.iter().rposition(|node| *node == first).expect("a node is open until its component is complete");
        for node in &self.open[start..] {
            self.lowest[*node as usize] = 0;
        }
        if self.open.len() - start > 1 {
            self.components.push(self.open.split_off(start));
        } else {
            self.open.truncate(start);
        }
    }
}
