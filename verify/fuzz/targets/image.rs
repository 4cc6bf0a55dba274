//! Fuzzes image loading: an image is rejected, or its state round-trips. Nothing may panic.
//!
//! The first byte selects whether the input is a whole file, or contents that get valid checksums.
#![no_main]

use libfuzzer_sys::fuzz_target;
use seriatim_core::{OUTCOMES_MAX_DEFAULT, Published};
use seriatim_wal::{ImageFile, Lsn, SequencerId};

fuzz_target!(|input: &[u8]| {
    let Some((&mode, bytes)) = input.split_first() else { return };
    let file = if mode & 1 == 0 {
        bytes.to_vec()
    } else {
        let mut file = Vec::new();
        let image = ImageFile { store: SequencerId(1), covers: Lsn(2), token: 3, created_ms: 4, content: bytes };
        image.write(&mut file).expect("memory");
        file
    };
    let Ok(image) = ImageFile::read(&file) else { return };
    let Ok(mut state) = Published::load_image(image.content, OUTCOMES_MAX_DEFAULT) else { return };
    let saved = state.save_image();
    let again = Published::load_image(&saved, OUTCOMES_MAX_DEFAULT).expect("a saved image loads");
    assert!(again.save_image() == saved, "an image that changes when it is read");
    state.next_snapshot();
});
