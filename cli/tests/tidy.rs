//! Workspace rules that the compiler does not check.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

/// The folder of each crate with its dependencies, those of its tests included. A crate is named after the last part of its
/// folder, except the table server and its command, and may depend only on earlier ones.
const CRATES: [(&str, &str); 33] = [
    ("core/types", ""),
    ("core", "types"),
    ("formats/files", ""),
    ("wal", "files"),
    ("formats/wire", "types"),
    ("formats/tephra", "core"),
    ("formats/values", "core"),
    ("verify/kit", "core wire"),
    ("engine/quorum", "wal"),
    ("client/finding", ""),
    ("engine", "core wal quorum wire"),
    ("net", "engine core files finding wal quorum wire tephra kit"),
    ("client", "types core files finding wire kit"),
    ("kv/stores", "core files wire kit"),
    ("kv", "stores core files wal engine net client wire kit"),
    ("kv/backup", "core files values wal wire net kv kit"),
    ("kv/migrate", "core files wal engine client wire kv"),
    ("kv/server", "core net client kv wal wire kit"),
    ("perf/load", "core wire net client"),
    ("perf", "load core wire wal net client kit"),
    ("benches", "core engine wal wire net kv tables"),
    ("verify/conformance/rust", "core wire client kv"),
    ("verify/history", "files"),
    ("verify/sim", "core wal quorum wire net client kv history kit"),
    ("cli/console", "core files client"),
    ("cli/discovery", "finding kit"),
    ("cli/server", "core files wal quorum wire net client console discovery kit"),
    ("cli/generator", "net load console server"),
    ("cli/table-server", "core wal quorum wire net client kv backup tables console server kit"),
    ("examples/redis-store", "client"),
    ("verify/check", "core files wal wire net client kv perf history console kit redis-store"),
    ("perf/workloads", "core net client kv perf console kit check"),
    (
        "cli",
        "workloads console server generator values database check core files wal quorum wire tephra net client kv backup migrate perf kit",
    ),
];

/// The only files with unsafe code. Each entry says why safe code is not enough.
const UNSAFE: [&str; 16] = [
    // A function of glibc that no crate wraps, in the static binary only.
    "cli/src/name_service.rs",
    // An option of the allocator has to be set before `main`.
    "cli/table-server/src/allocator.rs",
    // A real fork.
    "cli/tests/common/fork.rs",
    // A signal to one thread.
    "cli/tests/guarded.rs",
    // A snapshot read while it is being replaced.
    "core/src/current.rs",
    // Zeroed memory that is touched when it is used, and prefetching.
    "core/src/memory.rs",
    // Events that pass from thread to thread without a lock.
    "core/src/ring.rs",
    // An allocator that counts.
    "core/tests/allocations.rs",
    // A signal that stops one thread outside the allocator.
    "core/tests/stopped_thread.rs",
    // An allocator that counts.
    "kv/server/tests/allocations.rs",
    // Requests to the kernel name memory by its address.
    "perf/src/baseline/sync_write/ring.rs",
    // A real fork, for the conformance suite.
    "verify/conformance/rust/src/fork.rs",
    // Sealed segments are mapped, and a mapping is only as constant as its file.
    "wal/src/storage/directory.rs",
    // Requests to the kernel name memory by its address.
    "wal/src/storage/ring.rs",
    // And that memory has to stay where it is until they are answered.
    "wal/src/storage/uring.rs",
    // A filter of system calls, to stand for a kernel without io_uring.
    "wal/tests/crash.rs",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

fn short_name(folder: &str) -> &str {
    match folder {
        "kv/server" => "tables",
        "cli/table-server" => "database",
        _ => folder.rsplit('/').next().unwrap_or(folder),
    }
}

/// The folder of the crate with this short name.
fn folder_of(name: &str) -> Option<&'static str> {
    CRATES.iter().map(|(folder, _)| *folder).find(|folder| short_name(folder) == name)
}

/// The folder of a source's crate, and the rest of its path if that is in `part`.
fn split_at_part<'a>(path: &'a str, part: &str) -> Option<(&'a str, &'a str)> {
    path.split_once(&format!("/{part}/")).filter(|(folder, _)| CRATES.iter().any(|(known, _)| known == folder))
}

/// Every Rust file of every crate, by its path from the root.
pub fn sources() -> Vec<(String, String)> {
    let mut folders: Vec<PathBuf> = CRATES
        .iter()
        .flat_map(|(krate, _)| ["src", "tests", "benches"].map(|part| root().join(krate).join(part)))
        .collect();
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        // Not every crate has every part.
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        for entry in entries {
            let path = entry.expect("the folder can be read").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name =
                    path.strip_prefix(root()).expect("it is in the workspace").to_str().expect("names are plain");
                sources.push((name.to_owned(), fs::read_to_string(&path).expect("a source is text")));
            }
        }
    }
    assert!(sources.len() > 150, "only {} sources were found", sources.len());
    sources
}

/// The Markdown pages of the root, the handbook and the crates, without their code blocks.
fn pages() -> Vec<(String, String)> {
    let folders = CRATES.iter().map(|(krate, _)| *krate).chain([".", "docs", "verify", "verify/conformance"]);
    let files =
        folders.flat_map(|folder| fs::read_dir(root().join(folder)).unwrap()).map(|entry| entry.unwrap().path());
    files
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .map(|path| (path.display().to_string(), fs::read_to_string(&path).unwrap().split("```").step_by(2).collect()))
        .collect()
}

/// The code of a line, without its comment.
fn code(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

/// The crates that a manifest names as dependencies, whatever the section.
fn dependencies(manifest: &str) -> Vec<&str> {
    let names = manifest.lines().filter_map(|line| line.strip_prefix("seriatim-"));
    names.filter_map(|line| line.split(['.', ' ', '=']).next()).collect()
}

#[test]
fn crates_have_only_the_allowed_dependencies() {
    for (index, (krate, allowed)) in CRATES.into_iter().enumerate() {
        let mut allowed: Vec<&str> = allowed.split_whitespace().collect();
        let is_earlier = |found: &&str| CRATES[..index].iter().any(|(krate, _)| short_name(krate) == *found);
        assert!(allowed.iter().all(is_earlier), "{krate} may depend only on earlier entries of CRATES");
        let manifest = fs::read_to_string(root().join(krate).join("Cargo.toml")).expect("a crate has a manifest");
        let mut found = dependencies(&manifest);
        // Tests of a crate may ask for features of its own.
        found.retain(|found| *found != short_name(krate));
        found.sort();
        // Or for further ones of another.
        found.dedup();
        allowed.sort();
        assert_eq!(found, allowed, "{krate} has other dependencies than CRATES allows");
    }
}

#[test]
fn every_workspace_member_has_a_dependency_rule() {
    let lock = fs::read_to_string(root().join("Cargo.lock")).expect("the workspace has a lock file");
    let members = lock.lines().filter(|line| line.starts_with("name = \"seriatim-"));
    assert_eq!(members.count(), CRATES.len(), "a crate was added or removed: update CRATES");
}

fn is_published(krate: &str) -> bool {
    !fs::read_to_string(root().join(krate).join("Cargo.toml")).unwrap().contains("\npublish")
}

#[test]
fn published_crates_have_a_licence_and_a_readme() {
    let licence = fs::read_to_string(root().join("LICENSE")).unwrap();
    let published: Vec<_> = CRATES.into_iter().filter(|(krate, _)| is_published(krate)).collect();
    assert!(published.len() > 10, "only {} crates are published", published.len());
    for (krate, dependencies) in published {
        let read = |file: &str| fs::read_to_string(root().join(krate).join(file)).unwrap_or_default();
        assert!(read("LICENSE") == licence, "{krate}: link LICENSE to that of the workspace");
        let readme = read("README.md");
        assert!(readme.starts_with(&format!("# seriatim-{}\n", short_name(krate))), "{krate}: write its README.md");
        let is_absolute = |link: &str| link.starts_with("https://");
        assert!(readme.split("](").skip(1).all(is_absolute), "{krate}: a relative link is dead in a registry");
        let mut others = dependencies.split_whitespace().filter_map(folder_of);
        assert!(others.all(is_published), "{krate} needs an unpublished crate");
    }
}

/// A published crate has no siblings. To share a file, add a symbolic link, which `cargo package` resolves.
#[test]
fn published_sources_include_nothing_outside_their_crate() {
    let mut includes = 0;
    for (name, text) in sources() {
        let Some((krate, below)) = split_at_part(&name, "src") else { continue };
        let is_include = |line: &&str| ["include_str!", "include_bytes!", "#[path"].iter().any(|it| line.contains(it));
        for line in text.lines().filter(is_include) {
            includes += 1;
            assert!(line.matches("../").count() <= below.split('/').count() || !is_published(krate), "{name}: {line}");
        }
    }
    assert!(includes > 10, "only {includes} includes were found");
}

/// The binary has no certificate authorities of its own, and most managed stores have a certificate from a public one.
#[test]
fn packages_bring_the_public_certificate_authorities() {
    let dockerfile = fs::read_to_string(root().join("packaging/Dockerfile")).unwrap();
    let (_, last_stage) = dockerfile.rsplit_once("\nFROM ").unwrap();
    let control = fs::read_to_string(root().join("packaging/debian/control")).unwrap();
    for (text, instruction) in [(last_stage, "apt-get install"), (control.as_str(), "Depends:")] {
        let brings_them = |line: &str| line.contains(instruction) && line.contains(" ca-certificates");
        assert!(text.lines().any(brings_them), "add ca-certificates to `{instruction}`");
    }
}

/// Scanners for secrets report every private key in a binary, even one that protects nothing.
#[test]
fn no_file_that_a_crate_can_include_is_a_private_key() {
    let mut paths: Vec<PathBuf> = CRATES.iter().map(|(krate, _)| root().join(krate).join("src")).collect();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let text = fs::read_to_string(&path).unwrap_or_default();
            assert!(!text.contains("PRIVATE KEY-----\n"), "{}: generate the key when it is needed", path.display());
        }
    }
}

/// A key can also come from a string literal, a build script or a dependency.
#[test]
fn binary_contains_no_private_key() {
    let binary = fs::File::open(env!("CARGO_BIN_EXE_seriatim")).unwrap();
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let (mut keys, mut follows_label) = (0, false);
    for line in BufReader::new(binary).split(b'\n').map(Result::unwrap) {
        let line = line.trim_ascii_end();
        keys += usize::from(follows_label && line.len() >= 60 && line.iter().all(is_base64));
        follows_label = line.ends_with(b"PRIVATE KEY-----");
    }
    assert_eq!(keys, 0, "the binary has private keys as PEM text: generate each when it is needed");
}

#[test]
fn unsafe_code_is_only_in_the_listed_files() {
    let words = [" {", " impl", " fn", " trait", "("].map(|what| ["unsafe", what].concat());
    let needs_unsafe_code =
        |text: &str| text.lines().any(|line| words.iter().any(|word| code(line).contains(word.as_str())));
    let mut found: Vec<String> =
        sources().into_iter().filter(|(_, text)| needs_unsafe_code(text)).map(|(name, _)| name).collect();
    found.sort();
    assert_eq!(found, UNSAFE, "unsafe code was added or removed: list the file in UNSAFE, with the reason");
}

#[test]
fn every_crate_forbids_or_denies_unsafe_code() {
    for (krate, _) in CRATES {
        let library = root().join(krate).join("src/lib.rs");
        let crate_root = if library.exists() { library } else { root().join(krate).join("src/main.rs") };
        let text = fs::read_to_string(crate_root).expect("a crate has a root");
        let needs_unsafe_code = UNSAFE.iter().any(|file| file.starts_with(&format!("{krate}/src/")));
        let lint = if needs_unsafe_code { "deny" } else { "forbid" };
        assert!(text.contains(&format!("#![{lint}(unsafe_code)]")), "{krate}: its root has to {lint} unsafe_code");
    }
}

#[test]
fn every_file_has_a_module_header() {
    for (name, text) in sources() {
        assert!(text.starts_with("//! "), "{name}: say in the first line what the file is");
    }
}

/// A longer file has more than one job.
#[test]
fn no_file_is_longer_than_800_lines() {
    for (name, text) in sources() {
        let lines = text.lines().count();
        assert!(lines <= 800, "{name}: {lines} lines; split the file");
    }
}

#[test]
fn no_placeholders_or_ignored_tests_remain() {
    // Put together here, so that this file holds none of them.
    let later = [["todo", "!"], ["unimplemented", "!"], ["dbg", "!"], ["#[ig", "nore"]].map(|parts| parts.concat());
    for (name, text) in sources() {
        for mark in &later {
            assert!(!text.lines().any(|line| code(line).contains(mark.as_str())), "{name}: finish it, or take it out");
        }
    }
}

/// `core` has to stay deterministic, and its loom models see only what passes through `sync.rs`.
#[test]
fn core_has_no_io_or_clock_and_takes_atomics_from_sync() {
    let mut sources = sources();
    sources.retain(|(name, _)| name.starts_with("core/") && split_at_part(name, "src").is_some());
    assert!(sources.len() > 15, "the sources were not found");
    for (name, text) in sources {
        for reach in ["std::net", "std::fs", "std::io", "SystemTime", "Instant::now", "thread::spawn"] {
            assert!(!text.contains(reach), "{name}: `{reach}` belongs to another crate");
        }
        for source in ["std::sync::atomic", "core::sync::atomic", "loom::", "std::thread", "std::hint"] {
            assert!(name == "core/src/sync.rs" || !text.contains(source), "{name}: take `{source}` from crate::sync");
        }
    }
}

/// A unit with `ProcSubset=pid`, like the shipped one, sees only the directories of processes. Code that takes a missing file
/// for "unknown" would turn its feature off without a word.
#[test]
fn services_read_only_their_own_part_of_proc() {
    let tools = ["verify/check/", "perf/", "verify/kit/"];
    let is_tool = |name: &str| tools.iter().any(|tool| name.starts_with(tool)) || !name.contains("/src/");
    for (name, text) in sources().into_iter().filter(|(name, _)| !is_tool(name)) {
        for path in text.lines().flat_map(|line| code(line).split("proc/").skip(1)) {
            assert!(path.starts_with("self/") || path.starts_with("thread-self/"), "{name}: /proc/{path}");
        }
    }
}

/// Moving a file must not leave a stale path in a page.
#[test]
fn files_named_in_pages_exist() {
    let mut named = 0;
    for (page, text) in pages() {
        let is_test = |word: &str| word.contains("::");
        let is_folder = |first: &str| CRATES.iter().any(|(krate, _)| krate.split('/').any(|part| part == first));
        let in_a_crate =
            |word: &&str| !is_test(word) && word.split_once('/').is_some_and(|(first, _)| is_folder(first));
        for name in text.split('`').skip(1).step_by(2).filter(in_a_crate) {
            named += 1;
            assert!(root().join(name).exists(), "{page} names {name}, which is not there");
        }
    }
    assert!(named > 20, "only {named} files were found on the pages");
}

/// Pages name the tests behind a guarantee as `crate/file::test`.
#[test]
fn tests_named_in_pages_exist() {
    let sources = sources();
    let text: String = pages().into_iter().map(|(_, text)| text).collect();
    let mut named = 0;
    for name in text.split('`').skip(1).step_by(2) {
        let Some((file, test)) = name.split_once("::") else { continue };
        let Some((Some(krate), file)) = file.split_once('/').map(|(name, file)| (folder_of(name), file)) else {
            continue;
        };
        named += 1;
        // A test, or a case of a macro that makes tests of it.
        let places = [format!("{krate}/tests/"), format!("{krate}/src/")];
        let is_file = |name: &str| {
            let file_of = |folder: &String| name.strip_prefix(folder.as_str()).map(|rest| rest.trim_end_matches(".rs"));
            places.iter().filter_map(file_of).any(|rest| rest.split('/').any(|part| part == file))
        };
        let function = format!("fn {test}");
        let holds = |text: &str| {
            text.lines().any(|line| {
                line.trim_start()
                    .trim_start_matches("pub ")
                    .strip_prefix(function.as_str())
                    .is_some_and(|rest| rest.starts_with(['(', '<']))
            })
        };
        assert!(
            sources.iter().any(|(name, text)| is_file(name) && holds(text)),
            "a page names {name}, which is not there"
        );
    }
    assert!(named > 100, "only {named} tests were found on the pages");
}

/// Without `autotests`, cargo silently skips a test file that is not listed.
#[test]
fn every_test_file_is_compiled() {
    for (name, _) in sources() {
        let Some((krate, file)) = split_at_part(&name, "tests").filter(|(_, file)| !file.contains('/')) else {
            continue;
        };
        let read = |file: &str| fs::read_to_string(root().join(krate).join(file)).unwrap_or_default();
        let (manifest, stem) = (read("Cargo.toml"), file.trim_end_matches(".rs"));
        let is_listed = manifest.contains(&format!("name = \"{stem}\""))
            || read("tests/suite.rs").contains(&format!("mod {stem};"));
        assert!(is_listed || !manifest.contains("autotests = false"), "{name}: list it in tests/suite.rs");
    }
}

/// A plain `cargo test` has to pass on a machine that has only Rust and a C compiler.
#[test]
fn default_test_targets_start_no_other_program() {
    let always_installed = ["bash", "cc", "cp", "sh", "tar"];
    let launchers = ["installed(", "Redis::start", "RedisGroup::start", "Replicated::", "postgres::start"];
    for (name, text) in sources() {
        let Some((_, file)) = split_at_part(&name, "tests") else { continue };
        if file.starts_with("external/") || file.starts_with("thorough/") || file == "tidy.rs" {
            continue;
        }
        let mut programs = text.split("Command::new(\"").skip(1).filter_map(|rest| rest.split('"').next());
        let program = programs.find(|program| !always_installed.contains(program));
        let launcher = launchers.into_iter().find(|launcher| text.contains(launcher));
        assert_eq!(program.or(launcher), None, "{name}: move the test into tests/external");
    }
}

/// The test runner reports a test that has returned early as passed.
#[test]
fn no_test_returns_for_lack_of_something() {
    for (name, text) in sources() {
        for test in text.split("\n#[test]\n").skip(1).filter_map(|rest| rest.split("\n}\n").next()) {
            let skip = test.lines().find(|line| line.starts_with("    let ") && line.ends_with(" else { return };"));
            assert_eq!(skip, None, "{name}: let the test fail, and say what is missing");
        }
    }
}

#[test]
fn function_and_test_names_have_at_most_60_characters() {
    for (file, text) in sources() {
        for signature in text.lines().filter_map(|line| code(line).split("fn ").nth(1)) {
            let name = signature.split(['(', '<', ' ']).next().unwrap_or_default();
            assert!(name.len() <= 60, "{file}: shorten {name}, and move the reason into a comment");
        }
    }
}

/// The paths in the top-level `use` declarations of a source. Only the first level of braces is expanded.
fn imported_paths(text: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for declaration in ["\nuse ", "\npub use ", "\npub(crate) use "].iter().flat_map(|start| text.split(start).skip(1))
    {
        let tree = declaration.split(';').next().unwrap_or_default();
        let (prefix, names) = tree.split_once('{').unwrap_or(("", tree));
        paths.extend(
            names.split([',', '}']).filter_map(|name| Some(format!("{prefix}{}", name.split_whitespace().next()?))),
        );
    }
    paths
}

/// The module among `modules` that `importer` refers to by this path. Modules are file paths without `.rs`.
fn imported_module(importer: &Path, imported: &str, modules: &BTreeSet<PathBuf>) -> Option<PathBuf> {
    let mut path = importer.to_owned();
    for part in imported.split("::") {
        path = match part {
            "crate" => importer.ancestors().find(|folder| folder.ends_with("src"))?.to_owned(),
            "super" => path.parent()?.to_owned(),
            "self" => path,
            _ => path.join(part),
        };
    }
    path.ancestors().find(|module| modules.contains(*module)).map(Path::to_owned)
}

/// A submodule may extend its parent's type, so imports from ancestors do not count.
#[test]
fn no_crate_has_import_cycles() {
    let mut sources = sources();
    // The parts of the simulator still refer to each other.
    sources.retain(|(name, _)| split_at_part(name, "src").is_some());
    let module = |name: &String| Path::new(name).with_extension("");
    let modules: BTreeSet<PathBuf> = sources.iter().map(|(name, _)| module(name)).collect();
    let mut imports = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
    for (name, text) in &sources {
        let importer = module(name);
        let imported = imported_paths(text).into_iter().filter_map(|path| imported_module(&importer, &path, &modules));
        imports.insert(module(name), imported.filter(|other| !importer.starts_with(other)).collect());
    }
    assert!(imports.values().flatten().count() > 1000, "the imports were not recognised");
    let is_in_cycle = |start: &&PathBuf| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![*start]);
        while let Some(module) = next.pop() {
            next.extend(imports[module].iter().filter(|other| seen.insert(*other)));
        }
        seen.contains(start)
    };
    let cyclic: Vec<_> = modules.iter().filter(is_in_cycle).collect();
    assert!(cyclic.is_empty(), "{} modules are in import cycles: {cyclic:?}", cyclic.len());
}

/// The folders of `kv/src`, from the lowest layer to the highest. `error` gathers the errors of all, and is no layer.
const KV_LAYERS: [&str; 15] = [
    "store",
    "sequencer",
    "rows",
    "identity",
    "commit",
    "replication",
    "driver",
    "tx",
    "stock",
    "jobs",
    "db",
    "follower",
    "admin",
    "hosted",
    "testing",
];

#[test]
fn folders_of_kv_import_only_from_lower_layers() {
    let layer_of = |path: &str| KV_LAYERS.iter().position(|layer| path.split(['/', '.', ':']).next() == Some(layer));
    let mut imports = 0;
    for (name, text) in sources() {
        let Some(path) = name.strip_prefix("kv/src/").filter(|path| *path != "lib.rs" && !path.starts_with("error"))
        else {
            continue;
        };
        let own = layer_of(path).unwrap_or_else(|| panic!("{name}: give its folder a place in KV_LAYERS"));
        let product = text.split("\nmod tests {").next().unwrap_or_default();
        for imported in product.lines().flat_map(|line| code(line).split("crate::").skip(1)) {
            imports += 1;
            assert!(layer_of(imported) <= Some(own), "{name}: crate::{imported} is in a higher layer");
        }
    }
    assert!(imports > 500, "only {imports} imports were found");
}

/// Code that names a release exists for the programs of that release. Only the migration may know one.
#[test]
fn product_sources_name_no_release() {
    let releases = fs::read_to_string(root().join("verify/upgrades/releases.txt")).unwrap();
    let marks =
        Vec::from_iter(releases.lines().map(|commit| &commit[..7]).chain(["earlier release", " older release"]));
    let is_exempt = |name: &str| ["kv/migrate/", "verify/", "perf/"].iter().any(|folder| name.starts_with(folder));
    for (name, text) in sources() {
        if split_at_part(&name, "src").is_some() && !is_exempt(&name) && !name.contains("/tests") {
            let product = text.split("\nmod tests {").next().unwrap_or_default();
            assert_eq!(marks.iter().find(|mark| product.contains(**mark)), None, "{name}: describe the format instead");
        }
    }
}
