//! Damage at the end of a stopped process's log (D5, D7).

use std::path::PathBuf;

use super::*;

const STORES: [Node; 3] = [Node::Store(0), Node::Store(1), Node::Store(2)];
/// The value of the last write.
const MARK: &str = "MARK-OF-THE-VALUE";
/// Each sync of a log begins a page of this size.
const PAGE_BYTES: usize = 4096;

/// The file of a log that holds [`MARK`].
struct LogFile {
    path: PathBuf,
    bytes: Vec<u8>,
    /// The offset of the mark.
    mark: usize,
}

impl LogFile {
    fn of(site: &Deployment, node: Node) -> LogFile {
        let files = fs::read_dir(site.0.data_dir(node).join("engine/wal")).expect("a log");
        let mut marked = files.filter_map(|file| {
            let path = file.expect("a file").path();
            let bytes = fs::read(&path).expect("readable");
            let mark = bytes
                .windows(MARK.len())
                .position(|it| it == MARK.as_bytes())?;
            Some(LogFile { path, bytes, mark })
        });
        marked.next().expect("the write is in the log")
    }

    /// Zeroes the file from the start of the mark's page, or of a later one.
    fn erase_from(&mut self, pages_later: usize) {
        let page = self.mark / PAGE_BYTES + pages_later;
        self.bytes[page * PAGE_BYTES..].fill(0);
    }

    fn save(&self) {
        fs::write(&self.path, &self.bytes).expect("written");
    }

    /// Saves the file as a power cut may leave it, without the unsynced watermark.
    fn save_without_watermark(&self) {
        self.save();
        fs::remove_file(self.path.with_file_name("WATERMARK")).expect("removed");
    }
}

#[test]
fn a_write_survives_a_flipped_bit_in_its_last_frame_after_a_power_cut() {
    let mut site = Deployment::running(1, 3);
    site.run("put k old");
    site.kill(&STORES[2..]);
    site.run(&format!("put k {MARK}"));
    site.kill(&STORES[..2]);
    let mut log = LogFile::of(&site, STORES[1]);
    log.erase_from(1);
    log.bytes[log.mark] ^= 0x20;
    log.save_without_watermark();

    // Of these two, only the first has the write.
    site.start(&STORES[1..]);
    site.run("get k");
    assert_eq!(site.get("k"), MARK);
}

#[test]
fn a_follower_that_lost_its_last_frames_unnoticed_catches_up() {
    let mut site = Deployment::running(1, 3);
    site.run("config set leader_difference_max 100");
    site.run(&format!("put k {MARK}"));
    let leader = site.0.json("region find k")["leader"]["store_id"].clone();
    let followers = Vec::from_iter(STORES.into_iter().filter(|it| leader != site.id(*it)));

    // After `check`, every replica has acknowledged the write.
    site.run("check");
    site.kill(&followers[..1]);
    let mut log = LogFile::of(&site, followers[0]);
    log.erase_from(0);
    log.save_without_watermark();

    site.start(&followers[..1]);
    site.run("check");
    site.kill(&followers[1..2]);
    site.run("put k last");
}

#[test]
fn a_single_replica_with_a_cut_or_zeroed_log_is_reported_and_not_served() {
    for is_cut in [true, false] {
        let mut site = Deployment::planned(1, 1);
        site.0.start_stores(1);
        site.run("put k old");
        site.run(&format!("put k {MARK}"));
        site.kill(&STORES[..1]);
        let mut log = LogFile::of(&site, STORES[0]);
        if is_cut {
            log.bytes.truncate(log.mark);
            log.save_without_watermark();
        } else {
            log.erase_from(0);
            log.save();
        }

        site.start(&STORES[..1]);
        site.until_reported("damaged");
        site.until_reported("`recover` keeps the earlier writes");
        let read = site.0.ctl(&["get", "k", "--timeout", "1"]);
        assert!(!read.status.success(), "{read:?}");
    }
}

#[test]
fn a_member_with_a_cut_log_exits_and_joins_again_with_an_empty_directory() {
    let (mut site, member) = (Deployment::running(3, 1), Node::Placement(2));
    site.until_readiness(member, 200, "leads");
    site.kill(&[member]);
    let log = site.0.data_dir(member).join("engine/wal/000001.wal");
    let file = fs::OpenOptions::new().write(true).open(log);
    file.and_then(|it| it.set_len(8 << 20)).expect("cut");

    site.start(&[member]);
    site.until_refused(member, "joins with an empty one");
    remove(site.0.data_dir(member));
    site.start(&[member]);
    site.until_readiness(member, 200, "leads");
}
