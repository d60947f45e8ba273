use tinykv_engine::EngineOptions;
use tinykv_env::SimEnv;
use tinykv_lsm::WriteBatch;

use super::*;

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 128 * MIB;

struct Scene {
    env: SimEnv,
    reserve: Reserve,
    stored: u64,
    lent: u64,
    is_awaited: bool,
}

impl Scene {
    fn new(capacity: u64, stored: u64) -> Scene {
        let env = SimEnv::new(1);
        env.create_dir_all(Path::new("data")).expect("directory");
        env.set_capacity(Some(capacity));
        Scene {
            reserve: Reserve::new(
                env.shared(),
                Path::new("data"),
                RESERVE,
                WalOptions::default(),
            ),
            env,
            stored,
            lent: 0,
            is_awaited: false,
        }
    }

    /// A look at what the file system says is free.
    fn look(&mut self, found_none: bool) -> bool {
        let free = self.env.available_space(Path::new("data"));
        self.look_at(free.expect("free space"), found_none)
    }

    fn look_at(&mut self, available: u64, found_none: bool) -> bool {
        self.reserve.update(Usage {
            spare: available,
            lent: self.lent,
            reserve: RESERVE,
            stored: self.stored,
            hit_no_space: found_none,
            is_awaited: self.is_awaited,
        })
    }

    fn file_bytes(&self) -> u64 {
        let file = self.reserve.file.as_ref();
        file.map_or(0, |file| file.len().expect("length"))
    }
}

#[test]
fn the_reserve_file_is_unlinked_and_grows_with_the_store() {
    let mut scene = Scene::new(1000 * MIB, 0);
    for (stored, taken) in [(0, 0), (15, 0), (16, 8), (100, 48), (5000, 128)] {
        scene.stored = stored * MIB;
        assert!(!scene.look(false));
        assert_eq!(scene.file_bytes(), taken * MIB, "{stored} MiB stored");
    }
    assert_eq!(scene.reserve.file_bytes, RESERVE);
    assert_eq!(scene.env.list_dir(Path::new("data")).expect("list"), []);
}

#[test]
fn the_file_never_takes_the_space_that_the_engine_needs() {
    let mut scene = Scene::new(1000 * MIB, 800 * MIB);
    for free in (0..1000).rev().chain(0..1000).step_by(7).map(|it| it * MIB) {
        scene.env.set_capacity(Some(free.max(scene.file_bytes())));
        let is_low = scene.look(false);
        assert!(is_low || free >= RESERVE, "{free} bytes");
        assert!(!is_low || free < RESERVE + 8 * MIB, "{free} bytes");
        assert!(free - scene.file_bytes() >= free.min(RESERVE), "{free}");
    }
    assert_eq!(scene.file_bytes(), RESERVE);
}

#[test]
fn the_file_is_released_while_a_compaction_waits_for_space() {
    let mut scene = Scene::new(1000 * MIB, 800 * MIB);
    for (is_awaited, held) in [(false, RESERVE), (true, 0), (true, 0), (false, RESERVE)] {
        scene.is_awaited = is_awaited;
        assert!(!scene.look(false));
        assert_eq!(scene.file_bytes(), held);
    }
}

#[test]
fn the_output_of_a_running_compaction_does_not_make_the_disk_full() {
    let mut scene = Scene::new(1000 * MIB, 800 * MIB);
    scene.lent = 100 * MIB;
    assert!(!scene.look_at(40 * MIB, false));
    assert!(scene.look_at(20 * MIB, false));
}

#[test]
fn a_full_quota_is_detected_from_a_failed_write() {
    const UNKNOWN_TO_STATVFS: u64 = 1 << 40;
    let mut scene = Scene::new(200 * MIB, 800 * MIB);
    assert!(!scene.look_at(UNKNOWN_TO_STATVFS, false));
    assert_eq!(scene.file_bytes(), RESERVE);
    scene.env.set_capacity(Some(RESERVE));
    assert!(scene.look_at(UNKNOWN_TO_STATVFS, true));
    assert_eq!(scene.file_bytes(), 0);
    for _ in 0..20 {
        scene.env.advance(BACKOFF_MIN);
        assert!(scene.look_at(UNKNOWN_TO_STATVFS, false));
        assert_eq!(scene.file_bytes(), 0, "what found no space gets it");
    }
    // Deleting makes room, which shows at once.
    scene.env.set_capacity(Some(400 * MIB));
    scene.stored = 300 * MIB;
    assert!(!scene.look_at(UNKNOWN_TO_STATVFS, false));
    assert_eq!(scene.file_bytes(), RESERVE);
}

#[test]
fn unflushed_data_counts_as_used_unless_the_reserve_is_disabled() {
    for (bytes_min, is_refused) in [(RESERVE, true), (0, false)] {
        let env = SimEnv::new(1);
        let (dir, options) = (Path::new("data"), EngineOptions::default());
        let mut reserve = Reserve::new(env.shared(), dir, bytes_min, options.wal.clone());
        let (engine, _recovery) = Engine::open(env.shared(), dir, options).expect("open");
        env.set_capacity(Some(230 * MIB));
        assert!(!reserve.check(&engine, false).is_low);

        let mut batch = WriteBatch::new();
        for key in 0..40u8 {
            batch.put(vec![key], vec![0; MIB as usize]);
        }
        engine.lsm().write(&batch).expect("write");
        assert_eq!(reserve.check(&engine, false).is_low, is_refused);
    }
}
