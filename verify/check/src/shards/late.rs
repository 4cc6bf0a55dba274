//! A store that delays some writes, like a paused client or a slow network.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use seriatim_kv::testing::{Intercepted, Interceptor, StoreCall};
use seriatim_kv::{RedisStore, StoreError};

/// Long enough for another applier to take over the batch (after 4 s), and for its versions to be overwritten and
/// cleaned if the server allows that.
const DELAY: Duration = Duration::from_secs(12);
const DELAY_ONE_IN: u32 = 4;

pub type LateStore = Intercepted<RedisStore, RandomDelay>;

pub struct RandomDelay(Mutex<fastrand::Rng>);

impl From<u64> for RandomDelay {
    fn from(seed: u64) -> RandomDelay {
        RandomDelay(Mutex::new(fastrand::Rng::with_seed(seed)))
    }
}

impl Interceptor for RandomDelay {
    const SPLITS_PUT_ALL: bool = false;

    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        if matches!(call, StoreCall::Put(_)) && self.0.lock().expect("not poisoned").u32(..DELAY_ONE_IN) == 0 {
            thread::sleep(DELAY);
        }
        forward()
    }
}
