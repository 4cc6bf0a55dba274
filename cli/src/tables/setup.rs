//! `seriatim tables setup`: writes the settings, certificates, secret and tokens for a cluster of table servers.
//!
//! Each file appears whole or not at all, and a file that exists is kept. So the command can be killed and repeated.
//! Only the members' certificate is issued anew each time, which is how an operator renews it.
//!
//! | file | job |
//! |---|---|
//! | `setup.rs` | the flags, and which files are written |
//! | `setup/certificates.rs` | the authority and the members' certificate |

mod certificates;

use std::error::Error;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use seriatim_backup::paths::check_empty_except;
use seriatim_console::output::{Outcome, OutputArgs};
use seriatim_console::small_file;
use seriatim_console::token::random_token;
use seriatim_database::serve::MemberList;
use seriatim_database::stores::{Stores, StoresArgs};
use seriatim_net::Tokens;
use seriatim_server::serve::membership::{SECRET_BEGINS, SECRET_ENDS};
use seriatim_wire::Role;

const AUTHORITY_KEY: &str = "ca.key";
const AUTHORITY: &str = "ca.pem";
const SECRET: &str = "cluster-secret";
const ADMIN_TOKEN: &str = "admin.token";
const APP_TOKEN: &str = "app.token";
/// The files from which the others are made. Replacing one of them would lock out the running members or their clients.
const ORIGINALS: [&str; 5] = [AUTHORITY_KEY, AUTHORITY, SECRET, ADMIN_TOKEN, APP_TOKEN];
/// The folder with the files that every member needs.
const MACHINE: &str = "machine";
const TOKENS: &str = "machine/tokens";
const MEMBER: &str = "machine/member.pem";
const SETTINGS: &str = "machine/tables.toml";
/// The start of the name of a file that is being written.
const UNFINISHED: &str = ".unfinished";
const SETTINGS_DIR_DEFAULT: &str = "/etc/seriatim";
const DATA_DEFAULT: &str = "/var/lib/seriatim-tables";

pub const EXAMPLES: &str = "Repeat the command to renew the certificate. It keeps all other files.

Example: seriatim tables setup --members db1,db2,db3 --store main=redis://cache:6379";

#[derive(Args)]
pub struct SetupArgs {
    /// Host names or IP addresses of the machines, with commas. Three survive the loss of one
    #[arg(long, value_name = "HOST,HOST,HOST")]
    members: MemberList,
    #[command(flatten)]
    stores: StoresArgs,
    /// Directory for the new files, created if missing
    #[arg(long, value_name = "DIR", default_value = "seriatim-cluster")]
    to: PathBuf,
    /// Directory into which you will copy the files on each machine
    #[arg(long, value_name = "DIR", default_value = SETTINGS_DIR_DEFAULT)]
    settings_dir: PathBuf,
    /// Data directory on each machine
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    data: PathBuf,
    /// A further host name or IP address for the certificate, such as that of a load balancer; may be repeated
    #[arg(long, value_name = "HOST")]
    also_named: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The files of the directory, by what has happened to them.
#[derive(Serialize)]
struct Report {
    directory: PathBuf,
    written: Vec<&'static str>,
    kept: Vec<&'static str>,
}

/// Runs the command.
pub fn run(args: &SetupArgs) -> Outcome {
    let settings = args.settings(&args.stores.read()?);
    let hosts = args.hosts()?;
    check_directory(&args.to)?;
    args.refuse_other_settings(&settings)?;
    let machine = args.to.join(MACHINE);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&machine);
    created.map_err(|error| format!("create {}: {error}", machine.display()))?;

    let mut report = Report { directory: args.to.clone(), written: Vec::new(), kept: Vec::new() };
    let new_token = || -> Result<String, Box<dyn Error>> { Ok(random_token()? + "\n") };
    let authority_key = report.keep_or_write(AUTHORITY_KEY, || Ok(certificates::new_key()?))?;
    let unusable_key = |error: rcgen::Error| {
        format!("use {}: {error}; put the original file back", args.to.join(AUTHORITY_KEY).display())
    };
    let authority = report
        .keep_or_write(AUTHORITY, || Ok(certificates::authority_certificate(&authority_key).map_err(unusable_key)?))?;
    let secret = report.keep_or_write(SECRET, new_token)?;
    let admin_line = Tokens::line(Role::Admin, "admin", report.keep_or_write(ADMIN_TOKEN, new_token)?.trim());
    let app_line = Tokens::line(Role::Client, "app", report.keep_or_write(APP_TOKEN, new_token)?.trim());
    report.keep_or_write(TOKENS, || Ok(format!("{admin_line}\n{app_line}\n")))?;
    let issued = certificates::issue(&authority_key, hosts).map_err(unusable_key)?;
    let secret_section = format!("{SECRET_BEGINS}\n{}\n{SECRET_ENDS}\n", secret.trim());
    report.write(MEMBER, &[issued.certificate, authority, issued.key, secret_section].concat())?;
    // Last, because this file marks a complete directory.
    report.keep_or_write(SETTINGS, || Ok(settings))?;
    args.output.finish(&report, |report, out| args.write_report(report, out))
}

/// Refuses a directory of something else, and an earlier result that has lost one of its original files.
fn check_directory(directory: &Path) -> Result<(), Box<dyn Error>> {
    if !directory.join(SETTINGS).exists() {
        let is_own = |name: &str| ORIGINALS.contains(&name) || name == MACHINE || name.starts_with(UNFINISHED);
        return check_empty_except(directory, is_own);
    }
    match ORIGINALS.iter().map(|name| directory.join(name)).find(|file| !file.exists()) {
        Some(missing) => Err(format!(
            "{} is missing, and a new one would not fit the running cluster: put the file back, or choose another \
             directory with --to for a new cluster",
            missing.display()
        )
        .into()),
        None => Ok(()),
    }
}

impl SetupArgs {
    /// The names in the certificate.
    fn hosts(&self) -> Result<Vec<String>, String> {
        let further = match self.also_named.is_empty() {
            true => None,
            false => {
                Some(self.also_named.join(",").parse::<MemberList>().map_err(|why| format!("--also-named: {why}"))?)
            }
        };
        let all = self.members.all().iter().chain(further.iter().flat_map(MemberList::all));
        Ok(all.map(|member| member.host.trim_matches(['[', ']']).to_owned()).collect())
    }

    /// Refuses the flags that would be ignored, because a settings file exists and says something else than `settings`.
    fn refuse_other_settings(&self, settings: &str) -> Result<(), Box<dyn Error>> {
        let file = self.to.join(SETTINGS);
        if !file.exists() {
            return Ok(());
        }
        let shown = file.display();
        let text = small_file::read_text(&file).map_err(|error| format!("read {shown}: {error}"))?;
        // The parser's error quotes a line, which may have a password.
        let parse =
            |text: &str| text.parse::<toml::Table>().map_err(|_| format!("{shown} is not valid TOML: correct it"));
        let (kept, wanted) = (parse(&text)?, parse(settings)?);
        let differs = |key: &str| wanted.get(key).is_some_and(|value| kept.get(key) != Some(value));
        let members = kept.get("members").and_then(|list| list.as_str()?.parse::<MemberList>().ok());
        let flags = [
            ("--members", members.is_some_and(|list| list.sequencer_addresses() != self.members.sequencer_addresses())),
            ("the stores", differs("stores")),
            ("--accept-volatile", differs("accept-volatile")),
            ("--data", self.data != Path::new(DATA_DEFAULT) && differs("data")),
            ("--settings-dir", self.settings_dir != Path::new(SETTINGS_DIR_DEFAULT) && differs("tokens")),
        ];
        let ignored = Vec::from_iter(flags.into_iter().filter_map(|(flag, is_ignored)| is_ignored.then_some(flag)));
        if ignored.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{} would be ignored, because {shown} is kept and says something else: edit that file first, or give its \
             members and `--stores {shown}` to renew the certificate, or choose another directory with --to for a new \
             cluster",
            ignored.join(", ")
        )
        .into())
    }

    /// The text of the settings file.
    fn settings(&self, stores: &Stores) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        let path = |path: &Path| quoted(&path.to_string_lossy());
        let members = quoted(&self.members.sequencer_addresses());
        let has_ipv6 = self.members.all().iter().any(|member| member.host.starts_with('['));
        let listen = if has_ipv6 { "[::]:7650" } else { "0.0.0.0:7650" };
        let data = path(&self.data);
        let tokens = path(&self.settings_dir.join("tokens"));
        let member = path(&self.settings_dir.join("member.pem"));
        let volatile = if stores.accepts_volatile() { "accept-volatile = true\n" } else { "" };
        let listed: toml::Table =
            stores.addresses().map(|(name, address)| (name.to_string(), toml::Value::from(address))).collect();
        format!(
            "# The settings of `seriatim tables serve`, the same on every member. `seriatim config tables default` prints\n\
             # all keys. Add keys above the header [stores].\n\
             members = {members}\n\
             listen = \"{listen}\"\n\
             data = {data}\n\
             tokens = {tokens}\n\
             {volatile}\n\
             # One file has the certificate, its authority's certificate, its key, and the secret of the cluster.\n\
             tls-cert = {member}\n\
             tls-key = {member}\n\
             cluster-ca = {member}\n\
             cluster-secret = {member}\n\
             \n\
             [stores]\n\
             {listed}"
        )
    }

    fn write_report(&self, report: &Report, out: &mut dyn Write) -> io::Result<()> {
        let (directory, settings_dir) = (report.directory.display(), self.settings_dir.display());
        writeln!(out, "wrote in {directory}: {}", report.written.join(", "))?;
        if !report.kept.is_empty() {
            writeln!(out, "kept as they were: {}", report.kept.join(", "))?;
        }
        writeln!(out, "next:  copy {directory}/{MACHINE}/* into {settings_dir} on each machine, and run there:")?;
        writeln!(out, "       seriatim tables serve -c {settings_dir}/tables.toml")?;
        writeln!(out, "applications need {AUTHORITY} and {APP_TOKEN}; keep the rest of {directory} to yourself")
    }
}

impl Report {
    /// The text of a file, which `make` provides if the file does not exist yet.
    fn keep_or_write(
        &mut self,
        name: &'static str,
        make: impl FnOnce() -> Result<String, Box<dyn Error>>,
    ) -> Result<String, Box<dyn Error>> {
        let file = self.directory.join(name);
        match fs::read_to_string(&file) {
            Ok(text) => {
                self.kept.push(name);
                Ok(text)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let text = make()?;
                self.write(name, &text)?;
                Ok(text)
            }
            Err(error) => Err(format!("read {}: {error}", file.display()).into()),
        }
    }

    /// Writes a file that only its owner can read.
    fn write(&mut self, name: &'static str, text: &str) -> Result<(), String> {
        let file = self.directory.join(name);
        let write = || -> io::Result<()> {
            let mut unfinished = tempfile::Builder::new().prefix(UNFINISHED).tempfile_in(&self.directory)?;
            unfinished.write_all(text.as_bytes())?;
            unfinished.as_file().sync_all()?;
            unfinished.persist(&file)?;
            File::open(file.parent().unwrap_or(&self.directory))?.sync_all()
        };
        write().map_err(|error| format!("write {}: {error}", file.display()))?;
        self.written.push(name);
        Ok(())
    }
}
