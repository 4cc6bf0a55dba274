//! Builds the Java of `perf/peers` on first use. The binary contains the sources, so it needs no checkout.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{env, fs, io};

use seriatim_load::error::Error;

use super::child;

pub(super) const MAVEN: &str = "mvn";

macro_rules! sources {
    ($($path:literal),* $(,)?) => { &[$(($path, include_str!(concat!("../../peers/", $path)))),*] };
}

/// Each file's path and text, the POM first.
const SOURCES: &[(&str, &str)] = sources![
    "pom.xml",
    "src/org/apache/omid/tso/OmidServer.java",
    "src/seriatim/peers/OmidLoad.java",
    "src/seriatim/peers/Round.java",
    "src/seriatim/peers/TephraEmbedded.java",
    "src/seriatim/peers/TephraLoad.java",
    "src/seriatim/peers/TephraPreload.java",
    "src/seriatim/peers/TephraServer.java",
    "src/seriatim/peers/TephraSnapshot.java",
];

/// The version of the system that a profile of the POM builds against.
pub(super) fn pinned_version(profile: &str) -> &'static str {
    let after_tag = SOURCES[0].1.split_once(&format!("<{profile}.version>")).expect("the POM pins each system").1;
    after_tag.split('<').next().unwrap_or_default()
}

/// The class path of a profile, which is built unless the cache has it for these sources.
pub(super) fn class_path(profile: &str) -> Result<String, Error> {
    let checksum = SOURCES.iter().fold(0, |checksum, (_, text)| crc32c::crc32c_append(checksum, text.as_bytes()));
    let cache = cache().map_err(|source| Error::Io { what: "make the cache directory for Java builds", source })?;
    let built = cache.join(format!("{profile}-{checksum:08x}"));
    if !built.exists() {
        build(profile, &cache, &built).map_err(|source| Error::Program { program: MAVEN, source })?;
    }
    Ok(format!("{0}/classes:{0}/dependency/*", built.display()))
}

fn cache() -> io::Result<PathBuf> {
    let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    let cache = base.ok_or_else(|| io::Error::other("set XDG_CACHE_HOME or HOME"))?.join("seriatim-perf");
    fs::create_dir_all(&cache)?;
    Ok(cache)
}

/// Builds beside `built` and renames, so that an interrupted build is never taken for a complete one.
fn build(profile: &str, cache: &Path, built: &Path) -> io::Result<()> {
    let project = tempfile::Builder::new().prefix("building-").tempdir_in(cache)?;
    for (name, text) in SOURCES {
        let path = project.path().join(name);
        fs::create_dir_all(path.parent().expect("it is in the project"))?;
        fs::write(path, text)?;
    }
    let mut maven = child::command(MAVEN);
    maven.args(["--batch-mode", "--quiet", "--ignore-transitive-repositories", "--activate-profiles", profile]);
    let output = maven.current_dir(project.path()).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        return Err(io::Error::other(format!("building {profile} ended with {}: {}", output.status, said.trim())));
    }
    match fs::rename(project.path().join("target"), built) {
        // A concurrent run has built the same.
        Err(_) if built.exists() => Ok(()),
        renamed => renamed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pom_pins_a_version_of_each_system() {
        for profile in ["tephra", "omid"] {
            assert!(pinned_version(profile).split('.').all(|part| part.parse::<u32>().is_ok()), "{profile}");
        }
    }
}
