//! The string literals of the product that may be messages.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Sources that are no part of the binary, that only tests reach, or that build the command lines of other processes.
const SKIPPED: [&str; 15] = [
    // Its messages name the commands of the release that can finish older work.
    "kv/migrate/",
    // A stored notice, whose bytes are the format.
    "kv/stores/src/redis/manifest.rs",
    "/tests",
    "/injected_bugs.rs",
    "benches/",
    "verify/upgrades/",
    "verify/conformance/",
    "verify/history/",
    "verify/kit/",
    "verify/sim/",
    "perf/src/peers",
    "perf/src/saturation",
    "cli/server/src/main.rs",
    "verify/check/src/harness/child_process.rs",
    "perf/workloads/src/host/redis.rs",
];

pub struct Literal {
    /// From the root of the workspace.
    pub file: String,
    pub text: String,
}

/// The literals with several words in a source, outside its tests and its documentation.
pub fn literals_of(file: &str, source: &str) -> Vec<Literal> {
    let mut texts = Vec::new();
    if !SKIPPED.iter().any(|part| file.contains(part)) {
        collect(source.parse().expect(file), &mut texts);
    }
    texts.into_iter().filter(|text| text.contains(' ')).map(|text| Literal { file: file.to_owned(), text }).collect()
}

fn collect(tokens: TokenStream, texts: &mut Vec<String>) {
    let mut is_in_test = false;
    for token in tokens {
        match token {
            // The item after `#[cfg(test)]` ends with its body or a semicolon.
            TokenTree::Group(group) if is_in_test => is_in_test = group.delimiter() != Delimiter::Brace,
            TokenTree::Punct(mark) if mark.as_char() == ';' => is_in_test = false,
            TokenTree::Group(group) => match group.stream().into_iter().next() {
                Some(TokenTree::Ident(name)) if name == "doc" => {}
                Some(TokenTree::Ident(name)) if name == "cfg" => is_in_test = group.to_string().contains("(test"),
                _ => collect(group.stream(), texts),
            },
            TokenTree::Literal(literal) if !is_in_test => texts.extend(text_of(&literal.to_string())),
            _ => {}
        }
    }
}

/// The content of a string, with its line breaks and without its line continuations.
fn text_of(literal: &str) -> Option<String> {
    let (_, rest) = literal.split_once('"')?;
    let (content, _) = rest.rsplit_once('"')?;
    let mut lines = content.split("\\\n");
    let joined: String = lines.next().into_iter().chain(lines.map(str::trim_start)).collect();
    Some(joined.replace("\\n", "\n"))
}
