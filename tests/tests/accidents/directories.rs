//! Runs each cell of the matrix of directories in `docs/contributing/invariants.md` (D9).

use tinykv_harness::resp::{Answer, Connection};

use super::*;

const PAGE: &str = include_str!("../../../docs/contributing/invariants.md");

/// A process whose directory has the accidents, in its cluster.
struct Trial {
    site: Deployment,
    victim: Node,
    /// The members, except for the victim.
    members: Vec<Node>,
    /// The last acknowledged value of `key`.
    value: u32,
}

#[test]
fn a_store_serves_correctly_or_names_the_remedy() {
    Trial::new(1, 3, Node::Store(2)).run(1);
}

#[test]
fn a_member_serves_correctly_or_names_the_remedy() {
    Trial::new(3, 1, Node::Placement(2)).run(3);
}

/// Returns the parts of the directory that a row replaces, and the volume that they come from.
fn accident(row: &str) -> (Vec<&str>, &'static str) {
    let words: String = row.split('`').step_by(2).collect();
    let volume = match words.trim_end_matches([',', ' ']) {
        "is current" => "current",
        "is empty" | "lacks" => "nowhere",
        "is an older copy" | "has an older" => "old",
        "belongs to a removed process" => "removed",
        "belongs to another cluster" | "has another directory's" => "foreign",
        "belongs to the other role" => "other-role",
        _ => panic!("the row `{row}` has no test"),
    };
    (row.split('`').skip(1).step_by(2).collect(), volume)
}

impl Trial {
    fn new(members: usize, stores: usize, victim: Node) -> Trial {
        let mut foreign = Deployment::running(members, stores);
        foreign.run("put key foreign");
        foreign.0.kill_all().expect("killed");
        let site = Deployment::running(members, stores);
        let other_role = match victim {
            Node::Store(_) => Node::Placement(0),
            Node::Placement(_) => Node::Store(0),
        };
        for (volume, node) in [("foreign", victim), ("other-role", other_role)] {
            replace(&site.0.log_dir().join(volume), foreign.0.data_dir(node));
        }
        let members = (0..members)
            .map(Node::Placement)
            .filter(|it| *it != victim)
            .collect();
        Trial {
            site,
            victim,
            members,
            value: 0,
        }
    }

    /// Runs the column for a working placement, and then the next one.
    fn run(mut self, column: usize) {
        let lines = PAGE
            .lines()
            .skip_while(|it| !it.starts_with("| the directory"));
        let rows = lines.skip(2).take_while(|it| !it.is_empty());
        let rows: Vec<Vec<&str>> = rows
            .map(|it| it.split('|').skip(1).map(str::trim).collect())
            .collect();
        assert!(rows.len() > 10);
        self.until_serving();
        for is_down in [false, true] {
            for row in rows.iter().filter(|it| !it[column].is_empty()) {
                println!("=== the directory {}; placement is down: {is_down}", row[0]);
                if is_down && self.is_placement_up() {
                    self.restart_without_placement();
                }
                self.run_cell(row[0], row[column + usize::from(is_down)], row[column]);
            }
        }
        self.site.0.start_all().expect("started");
        self.until_serving();
        self.site.run("check");
    }

    /// Starts the victim after an accident. `finally` is the outcome once placement works.
    fn run_cell(&mut self, row: &str, mut outcome: &str, finally: &'static str) {
        let (victim, id, (parts, volume)) = (self.victim, self.site.id(self.victim), accident(row));
        self.site.snapshot(victim, "current");
        if parts.is_empty() {
            self.site.mount(victim, volume);
        }
        for part in parts {
            let cluster = &self.site.0;
            replace(
                &cluster.data_dir(victim).join(part),
                &cluster.log_dir().join(volume).join(part),
            );
        }
        // Only this start's messages count.
        let log = self.site.0.data_dir(victim).with_extension("log");
        remove(&log);
        self.site.start(&[victim]);
        if ["waits", "is ignored"].contains(&outcome) {
            self.until_waiting();
            self.site.start(&self.members);
        }
        if outcome == "waits" {
            outcome = finally;
        }
        match outcome {
            "serves" => {
                self.until_serving();
                assert_eq!(self.site.id(victim), id);
            }
            "joins" => {
                self.until_serving();
                assert_ne!(self.site.id(victim), id);
                self.renew_volumes(id);
            }
            "exits" => {
                self.site.until_refused(victim, "empty");
                self.site.mount(victim, "current");
            }
            "is ignored" => {
                self.site.until("a warning", |it| {
                    it.0.log_tail(victim, 100).contains("--data-dir")
                });
                self.site.until_readiness(victim, 503, "");
                self.site.mount(victim, "current");
            }
            _ => panic!("the outcome `{outcome}` has no test"),
        }
    }

    fn is_placement_up(&self) -> bool {
        self.site.0.process_id(self.members[0]).is_some()
    }

    /// Restarts only the other stores, so that they know nothing but what they have saved.
    fn restart_without_placement(&mut self) {
        self.site.0.kill_all().expect("killed");
        let mut stores = self.site.0.nodes();
        stores.retain(|it| matches!(it, Node::Store(_)) && *it != self.victim);
        self.site.start(&stores);
    }

    /// Waits until the victim has passed its own checks, and is not ready.
    fn until_waiting(&mut self) {
        let victim = self.victim;
        match victim {
            Node::Store(_) => self.site.until("a warning", |it| {
                it.0.log_tail(victim, 100).contains("trying again")
            }),
            Node::Placement(_) if self.site.identity(victim).is_null() => {
                self.site.until_readiness(victim, 503, "waits")
            }
            Node::Placement(_) => self.site.until_readiness(victim, 503, "leader"),
        }
        self.site.until_readiness(victim, 503, "");
    }

    /// Waits until the victim is ready. Then reads the last value through it, and writes the next.
    fn until_serving(&mut self) {
        self.site.until_readiness(self.victim, 200, "");
        let (last, next) = (self.value.to_string(), (self.value + 1).to_string());
        if self.value == 0 {
            self.site.run("put key 0");
        }
        if let Node::Store(index) = self.victim {
            let mut redis = Connection::open(&self.site.0.resp()[index]).expect("a connection");
            for (words, expected) in [
                (&["GET", "key"][..], Answer::bulk(last)),
                (&["SET", "key", &next], Answer::ok()),
            ] {
                self.site.until(words[0], |_| {
                    let answer = redis.call(words).expect("an answer");
                    assert!(answer == expected || answer.is_error(""), "{answer:?}");
                    answer == expected
                });
            }
        } else {
            self.site.run("member leader transfer placement-3");
            assert_eq!(self.site.get("key"), last);
            self.site.run(&format!("put key {next}"));
        }
        self.value += 1;
    }

    /// Keeps the directory of the replaced process `former`, and a copy that the victim then outdates.
    fn renew_volumes(&mut self, former: u64) {
        let (victim, volumes) = (self.victim, self.site.0.log_dir().to_owned());
        self.site.snapshot(victim, "old");
        self.site.start(&[victim]);
        self.until_serving();
        // A store leaves only after ten seconds, so the first removed directory is reused.
        let is_first = !volumes.join("removed").exists();
        if is_first {
            replace(&volumes.join("removed"), &volumes.join("current"));
        }
        let own = self.site.identity(victim)["identity"].clone();
        for store in (0..self.site.0.stores().len() - 1).map(Node::Store) {
            self.site.until("the others know both", |it| {
                let known = &it.identity(store)["stores"];
                known["starts"][own["member_id"].to_string()]["number"] == own["start_number"]
                    && (!is_first || known["departed"][0] == former)
            });
        }
    }
}
