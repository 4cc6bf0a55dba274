//! `seriatim tables`: the data that `seriatim-kv` keeps in stores.

mod backup;
mod backups;
mod clean;
mod entries;
mod export;
mod holder;
mod import;
mod init;
mod jobs;
mod manage;
mod migrate;
mod move_to_stores;
mod moves;
mod put_back;
mod rebuild;
mod restore;
mod rows;
mod salvage;
mod selection;
mod setup;
mod status;
mod verify;

use clap::Subcommand;
use seriatim_console::output::Outcome;
use seriatim_database::serve;
use seriatim_kv::StoreChange;

#[derive(Subcommand)]
pub enum TablesCommand {
    /// Serve tables to programs in Python, Java, Go, Node and Rust
    #[command(after_help = serve::EXAMPLES)]
    Serve(Box<serve::TableServerArgs>),
    /// Write the settings, certificates and tokens for a cluster of table servers. It can be repeated
    #[command(after_help = setup::EXAMPLES)]
    Setup(setup::SetupArgs),
    #[command(flatten)]
    Entries(entries::EntriesCommand),
    #[command(flatten)]
    Manage(manage::ManageCommand),
    /// List the job queues; list, retry and cancel their jobs
    #[command(subcommand)]
    Jobs(jobs::JobsCommand),
    /// Create a database in empty stores. It can be repeated
    #[command(after_help = "Examples:\n  seriatim tables init --stores bank.toml\n  seriatim tables init --data bank")]
    Init(init::InitArgs),
    /// Compare the positions of a database's stores with its feed, without reading rows; exit code 3 if a store needs an operator
    #[command(after_help = "Examples:\n  seriatim tables verify\n  seriatim tables verify --stores bank.toml")]
    Verify(verify::VerifyArgs),
    /// Show each store's identity record, and the kinds of tables; exit code 3 if stores and sequencer do
    /// not match
    #[command(after_help = "Examples:\n  seriatim tables status\n  seriatim tables status --stores bank.toml")]
    Status(status::StatusArgs),
    /// Remove obsolete versions now, which a database otherwise does by itself; exit code 3 if stores and
    /// sequencer do not match
    #[command(after_help = "Examples:\n  seriatim tables clean --once\n  \
        seriatim tables clean --stores bank.toml")]
    Clean(clean::CleanArgs),
    /// Take a backup from which any moment can be restored, or bring it up to date, while transactions go on. It can be
    /// killed and repeated
    #[command(after_help = backup::EXAMPLES)]
    Backup(backup::BackupArgs),
    /// List the moments that a backup can restore; exit code 3 if it is damaged
    #[command(after_help = "Example: seriatim tables backups /backup/shop --verify")]
    Backups(backups::BackupsArgs),
    /// Create a new database from a backup, as of any moment, beside the original. It can be killed and repeated
    #[command(after_help = restore::EXAMPLES)]
    Restore(restore::RestoreArgs),
    /// Write earlier rows from the history or a backup into the running database, and keep all later work; exit code 3
    /// if the history lacks rows, or if they differ afterwards. It can be repeated
    #[command(after_help = put_back::EXAMPLES)]
    PutBack(Box<put_back::PutBackArgs>),
    /// Bring back a wiped store or a lost partition from a backup and the sequencer's history, while the other rows stay
    /// in service; exit code 3 if commits are missing
    #[command(after_help = rebuild::EXAMPLES)]
    Rebuild(rebuild::RebuildArgs),
    /// Add an empty store to a database, and move its share of the partitions there, while transactions go on
    #[command(after_help = "First let every program reach the store. The command can be killed and repeated.\n\n\
        Examples:\n  seriatim tables add-store oslo --dry-run\n  \
        seriatim tables add-store oslo")]
    AddStore(moves::MoveArgs),
    /// Move a store's partitions to the other stores of a database, and take it out, while transactions go on
    #[command(after_help = "The command can be killed and repeated.\n\n\
        Example: seriatim tables remove-store bern")]
    RemoveStore(moves::MoveArgs),
    /// Move the embedded database of a running table server to Redis or PostgreSQL, while transactions go on
    #[command(after_help = "Consumers keep their place. The command can be killed and repeated.\n\n\
        Examples:\n  seriatim tables move-to-stores --stores bank.toml --dry-run\n  \
        seriatim tables move-to-stores --stores bank.toml")]
    MoveToStores(move_to_stores::MoveToStoresArgs),
    /// Copy rows from CSV, JSON, Redis or PostgreSQL into tables; exit code 3 if both sides differ afterwards. It can be repeated
    #[command(after_help = import::EXAMPLES, after_long_help = import::long_help())]
    Import(Box<import::ImportArgs>),
    /// Write tables as JSON lines or CSV, as of one moment, while transactions go on; exit code 3 if a second read differs
    #[command(after_help = "Examples:\n  seriatim tables export --to bank.jsonl\n  \
        seriatim tables export --data bank --table accounts --format csv\n  \
        seriatim tables export --backup /backup/shop --at '1 hour ago' --table users --key alice")]
    Export(Box<export::ExportArgs>),
    /// Make a backup from the stores of a database whose sequencer is lost; exit code 3 until the loss is accepted
    #[command(after_help = salvage::EXAMPLES)]
    Salvage(salvage::SalvageArgs),
    /// Bring a database from an older format into today's, while its programs are stopped. The old data stays as it is. It
    /// can be killed and repeated
    #[command(after_help = migrate::EXAMPLES)]
    Migrate(migrate::MigrateArgs),
}

/// Runs a command.
pub fn run(command: &mut TablesCommand) -> Outcome {
    match command {
        TablesCommand::Serve(args) => serve::run(args),
        TablesCommand::Setup(args) => setup::run(args),
        TablesCommand::Entries(command) => entries::run(command),
        TablesCommand::Manage(command) => manage::run(command),
        TablesCommand::Jobs(command) => jobs::run(command),
        TablesCommand::Init(args) => init::run(args),
        TablesCommand::Verify(args) => verify::run(args),
        TablesCommand::Status(args) => status::run(args),
        TablesCommand::Clean(args) => clean::run(args),
        TablesCommand::Backup(args) => backup::run(args),
        TablesCommand::Backups(args) => backups::run(args),
        TablesCommand::Restore(args) => restore::run(args),
        TablesCommand::PutBack(args) => put_back::run(args),
        TablesCommand::Rebuild(args) => rebuild::run(args),
        TablesCommand::AddStore(args) => moves::run(args, StoreChange::Add),
        TablesCommand::RemoveStore(args) => moves::run(args, StoreChange::Remove),
        TablesCommand::MoveToStores(args) => move_to_stores::run(args),
        TablesCommand::Import(args) => import::run(args),
        TablesCommand::Export(args) => export::run(args),
        TablesCommand::Salvage(args) => salvage::run(args),
        TablesCommand::Migrate(args) => migrate::run(args),
    }
}
