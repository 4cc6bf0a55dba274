//! Local times in the arguments of commands.

use crate::common::{Ended, command};

/// Central European Time, as a rule that needs no zone data.
const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

fn run_in(zone: &str, line: &str, time: &str) -> Ended {
    Ended::after(command(line).arg(time).env("TZ", zone))
}

#[test]
fn local_time_is_read_in_its_zone() {
    for (zone, time, utc) in [
        (BERLIN, "2026-12-18 21:00", "2026-12-18T20:00:00"),
        (BERLIN, "2026-07-18T21:00", "2026-07-18T19:00:00"),
        (BERLIN, "2026-10-25T02:30:00+02:00", "2026-10-25T00:30:00"),
        (BERLIN, "2026-12-18 21:00[+05:00]", "2026-12-18T16:00:00"),
        ("UTC", "2026-12-18 21:00", "2026-12-18T21:00:00"),
        ("Europe/Nowhere", "2026-12-18T21:00:00Z", "2026-12-18T21:00:00"),
    ] {
        run_in(zone, "ts encode", time).prints(0, utc);
    }
}

#[test]
fn every_command_refuses_to_guess_a_local_time() {
    for line in [
        "ts encode",
        "invalid truncate --dry-run --addr 127.0.0.1:0 --before",
        "backup restore none --to none --dry-run --until",
        "tables restore none --dry-run --at",
        "tables export --backup none --at",
        "tables put-back --data none --table orders --at",
    ] {
        run_in("Europe/Nowhere", line, "2026-12-18 21:00").fails(2, "2026-12-18T21:00:00Z for UTC");
        run_in(BERLIN, line, "2026-10-25 02:30")
            .fails(2, "02:30:00+02:00 for the first time, or 2026-10-25T02:30:00+01:00");
        run_in(BERLIN, line, "2026-03-29 02:30").fails(2, "does not exist");
    }
}
