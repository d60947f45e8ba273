use tinykv_env::SimEnv;

use super::*;

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 128 * MIB;

struct Scene {
    env: SimEnv,
    reserve: Reserve,
    stored: u64,
}

impl Scene {
    fn new(capacity: u64, stored: u64) -> Scene {
        let env = SimEnv::new(1);
        env.create_dir_all(Path::new("data")).expect("directory");
        env.set_capacity(Some(capacity));
        Scene {
            reserve: Reserve::new(env.shared(), Path::new("data"), RESERVE),
            env,
            stored,
        }
    }

    /// A look at what the file system says is free.
    fn look(&mut self, found_none: bool) -> bool {
        let free = self.env.available_space(Path::new("data"));
        self.look_at(free.expect("free space"), found_none)
    }

    fn look_at(&mut self, available: u64, found_none: bool) -> bool {
        self.reserve.check(Usage {
            available,
            stored: self.stored,
            hit_no_space: found_none,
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
fn the_reserve_is_released_before_the_disk_is_full() {
    let mut scene = Scene::new(1000 * MIB, 800 * MIB);
    assert!(!scene.look(false));
    assert_eq!(scene.file_bytes(), RESERVE);
    // Others fill it.
    scene.env.set_capacity(Some(RESERVE + 31 * MIB));
    assert!(scene.look(false));
    assert_eq!(scene.file_bytes(), 0);
    assert!(scene.look(false), "nothing was deleted");
    // Writes come in only when the reserve is there again.
    scene.env.set_capacity(Some(RESERVE + 60 * MIB));
    scene.env.advance(BACKOFF_MIN);
    assert!(!scene.look(false));
    assert_eq!(scene.file_bytes(), RESERVE);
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
fn a_disabled_reserve_refuses_no_writes() {
    let mut scene = Scene::new(0, 800 * MIB);
    scene.reserve.bytes = 0;
    assert!(!scene.look(true));
}
