//! Runs the tables on a disk that fills up, loses power and flips bits.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

use fastrand::Rng;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use redb::{BackendError, StorageBackend};

use super::model::disk_write;
use super::{COMMIT_BIT, assert_fails, model, sample};
use crate::directory::error::Cause;
use crate::directory::tables::Tables;
use crate::{DiskWrite, Stored};

const SECTOR_BYTES: usize = 512;
/// The length of redb's header, whose fields are not all covered by checksums.
const HEADER_BYTES: usize = 320;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk(Arc<Mutex<Platter>>);

#[derive(Debug, Default)]
struct Platter {
    /// The content that reads see.
    cached: Vec<u8>,
    /// The content at the last sync.
    synced: Vec<u8>,
    /// The number of changes and syncs that succeed before the disk is full.
    budget: Option<usize>,
    panics: bool,
}

impl Disk {
    pub(super) fn formatted() -> Self {
        let disk = Self::default();
        Tables::create(disk.clone()).expect("the tables are created");
        disk
    }

    fn with(image: Vec<u8>) -> Self {
        let platter = Platter { cached: image.clone(), synced: image, ..Platter::default() };
        Self(Arc::new(Mutex::new(platter)))
    }

    fn platter(&self) -> MutexGuard<'_, Platter> {
        self.0.lock().expect("no panic happens under the lock")
    }

    fn spend(&self) -> io::Result<MutexGuard<'_, Platter>> {
        let panics = self.platter().panics;
        assert!(!panics, "injected panic");
        let mut platter = self.platter();
        if let Some(budget) = &mut platter.budget {
            *budget = budget.checked_sub(1).ok_or(ErrorKind::StorageFull)?;
        }
        Ok(platter)
    }

    /// Returns the content after a power failure, in which each unsynced sector survives with the
    /// probability `kept`. Writes are thus torn, reordered and lost.
    fn after_power_failure(&self, kept: f64, rng: &mut Rng) -> Self {
        let platter = self.platter();
        let mut image = platter.synced.clone();
        if rng.f64() < kept {
            image.resize(platter.cached.len(), 0);
        }
        for (old, new) in image.chunks_mut(SECTOR_BYTES).zip(platter.cached.chunks(SECTOR_BYTES)) {
            if rng.f64() < kept {
                old.copy_from_slice(new);
            }
        }
        Self::with(image)
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.platter().cached.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let platter = self.platter();
        let bytes = platter.cached.get(offset as usize..).and_then(|rest| rest.get(..out.len()));
        out.copy_from_slice(bytes.ok_or_else(|| io::Error::from(ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.spend()?.cached.resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let Platter { cached, synced, .. } = &mut *self.spend()?;
        synced.clone_from(cached);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.spend()?.cached[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

fn arbitrary_writes(count: usize) -> Vec<DiskWrite> {
    let mut runner = TestRunner::deterministic();
    let writes = prop::collection::vec(disk_write(), count).new_tree(&mut runner);
    writes.expect("the strategy has no filter").current()
}

/// Fails each disk operation of a run in turn, and then cuts the power.
#[test]
fn no_completed_write_is_lost() {
    let (writes, mut rng) = (arbitrary_writes(6), Rng::with_seed(1));
    let empty = Disk::formatted().platter().cached.clone();
    for budget in 0.. {
        let disk = Disk::with(empty.clone());
        disk.platter().budget = Some(budget);
        let mut done = 0;
        let mut tables = Tables::open(disk.clone()).map(|(tables, _)| tables);
        let result = tables.as_mut().map_err(|cause| cause.clone()).and_then(|tables| {
            writes.iter().try_for_each(|write| tables.write(write).map(|()| done += 1))
        });
        for kept in [0.0, 0.5, 1.0] {
            let (reopened, stored) =
                Tables::open(disk.after_power_failure(kept, &mut rng)).unwrap();
            let survived = reopened.writes() as usize;
            assert!(survived == done || survived == done + 1, "{survived} of {done} at {budget}");
            assert_eq!(stored, model(&writes[..survived]), "at operation {budget}");
        }
        match result {
            Ok(()) => return assert!(budget > 5 * writes.len(), "only {budget} operations"),
            Err(cause) => assert!(matches!(cause, Cause::Io(ErrorKind::StorageFull, _)), "{cause}"),
        }
    }
}

#[test]
fn full_disk_names_the_remedy_and_refuses_later_writes() {
    let (disk, [first, second]) = (Disk::formatted(), sample::writes());
    let (mut tables, _) = Tables::open(disk.clone()).unwrap();
    disk.platter().budget = Some(0);
    let result = tables.write(&first).map_err(|cause| cause.during("write", None));
    assert_fails(result, &["no storage space", "free some space"]);
    disk.platter().budget = None;
    assert_eq!(tables.write(&second), Err(Cause::Closed));
    assert_eq!(Tables::open(disk).unwrap().1, Stored::default());
}

#[test]
fn panic_inside_redb_becomes_an_error() {
    let disk = Disk::formatted();
    let (mut tables, _) = Tables::open(disk.clone()).unwrap();
    disk.platter().panics = true;
    assert!(matches!(tables.write(&DiskWrite::default()), Err(Cause::Corrupt(_))));
    assert!(matches!(Tables::open(disk), Err(Cause::Corrupt(_))));
}

/// The marker file turns a lower count of writes into an error, which another test shows.
#[test]
fn bit_flip_gives_an_error_or_the_intact_content() {
    let (disk, writes, mut rng) = (Disk::formatted(), sample::writes(), Rng::with_seed(1));
    let (mut tables, _) = Tables::open(disk.clone()).unwrap();
    writes.iter().for_each(|write| tables.write(write).unwrap());
    let crashed = disk.platter().cached.clone();
    drop(tables);
    let closed = disk.platter().cached.clone();
    for image in [crashed, closed] {
        let used: Vec<_> = (HEADER_BYTES..image.len()).filter(|&at| image[at] != 0).collect();
        let mut bits: Vec<_> = (0..32 * 8).collect();
        bits.extend((32..HEADER_BYTES).step_by(4).map(|at| at * 8 + at % 7));
        bits.extend((0..150).map(|_| used[rng.usize(..used.len())] * 8 + rng.usize(..8)));
        let mut errors = 0;
        for bit in bits {
            let mut damaged = image.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            match Tables::open(Disk::with(damaged)) {
                Ok((tables, stored)) => {
                    assert_eq!(stored, model(&writes[..tables.writes() as usize]), "bit {bit}");
                    assert!(tables.writes() == 2 || bit == COMMIT_BIT, "bit {bit}");
                }
                Err(Cause::Corrupt(_)) => errors += 1,
                Err(cause) => panic!("bit {bit}: {cause}"),
            }
        }
        assert!(errors > 100, "only {errors} flips were detected");
    }
}
