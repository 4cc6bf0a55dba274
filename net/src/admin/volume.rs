//! The space on the volume of the server's data directory, for the metrics and the live page.

use std::fmt;
use std::path::PathBuf;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use serde_json::{Value, json};
use seriatim_wal::{DiskSpace, disk_space};

/// Has the data directory, unless the server has none.
#[derive(Clone, Default)]
pub(super) struct Volume(pub Option<PathBuf>);

impl Volume {
    fn measure(&self) -> Option<DiskSpace> {
        disk_space(self.0.as_deref()?)
    }

    pub fn encode(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let DiskSpace { free_bytes, total_bytes } =
            self.measure().unwrap_or(DiskSpace { free_bytes: 0, total_bytes: 0 });
        for (name, help, bytes) in [
            ("volume_free", "Free space on the volume of the data directory; 0 without one", free_bytes),
            ("volume_size", "Size of the volume of the data directory; 0 without one", total_bytes),
        ] {
            ConstGauge::new(bytes).encode(out.encode_descriptor(
                name,
                help,
                Some(&Unit::Bytes),
                MetricType::Gauge,
            )?)?;
        }
        Ok(())
    }

    /// Adds the part `volume` to the body of `/status`.
    pub fn add_to(&self, mut status: Value) -> Value {
        let describe = |space: DiskSpace| json!({ "free_bytes": space.free_bytes, "size_bytes": space.total_bytes });
        status["volume"] = self.measure().map(describe).into();
        status
    }
}
