//! Drives the members with an empty directory, and checks the group that each ends in (D9).

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_replica::StoreId;

use super::super::event::{PlacementResponse, SimEvent};
use super::super::host::Volume;
use super::super::placement::{Finding, Listener, Member, url_of};
use super::World;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The default of `--founding-delay-ms`. A cluster's first start has none, which saves time.
const FOUNDING_DELAY: Duration = Duration::from_secs(3);

impl World {
    /// Starts the stopped member at `index` on an empty directory, with the flags that it had.
    pub(super) fn start_empty(&mut self, index: usize) -> Result<(), String> {
        let member = &mut self.members[index];
        (member.has_left, member.founding_delay) = (false, FOUNDING_DELAY);
        member.host.computer.mount(&Volume::default());
        let at = member.host.id;
        self.start(at)
    }

    pub(super) fn poll_search(&mut self, at: StoreId, life: u64) -> Result<(), String> {
        let listeners = self.listeners();
        let index = self.member_index(at).expect("only members search");
        let member = &mut self.members[index];
        let Some(search) = member.search.as_mut().filter(|_| member.host.life == life) else {
            return Ok(());
        };
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::Search { at, life });
        let now = member.host.local_time(&self.context);
        let finding = search.poll(&mut self.context, &listeners, now);
        finding.map_or(Ok(()), |it| self.on_finding(index, it))
    }

    /// Delivers a response to the searching member at `index`.
    pub(super) fn on_search_reply(
        &mut self,
        index: usize,
        response: PlacementResponse,
    ) -> Result<(), String> {
        let PlacementResponse {
            by, call, reply, ..
        } = response;
        let search = self.members[index].search.as_mut();
        let finding = search.and_then(|it| it.on_reply(&mut self.context, by, call, reply));
        finding.map_or(Ok(()), |it| self.on_finding(index, it))
    }

    fn on_finding(&mut self, index: usize, finding: Finding) -> Result<(), String> {
        let member = &mut self.members[index];
        let at = member.host.id;
        self.context
            .trace(format_args!("member {at} ends its search: {finding:?}"));
        match finding {
            Finding::Founds if self.bootstrap.is_done() => {
                Err(format!("D9: member {at} founds a second cluster"))
            }
            Finding::JoinsAnotherCluster => Err(format!("D9: member {at} joins another cluster")),
            Finding::Founds => {
                member.host.establish();
                self.start(at)
            }
            Finding::Joins(response) => {
                let (name, listed) = (member.name.clone(), member.initial_cluster.clone());
                member.has_left = true;
                self.stop(at, CrashMode::KeepAll);
                self.context.report.probe("empty_member_joined");
                self.start_joined(&name, listed, response)
            }
            Finding::Refused => {
                member.has_left = true;
                self.stop(at, CrashMode::KeepAll);
                Ok(())
            }
        }
    }

    /// Returns the process at each URL.
    fn listeners(&self) -> BTreeMap<String, Listener> {
        let listener = |member: &Member| {
            let listener = if member.is_displaced {
                Listener::Foreign(member.name.clone())
            } else if member.host.running.is_some() || member.search.is_some() {
                Listener::Own(member.host.id)
            } else {
                return None;
            };
            Some((url_of(&member.name), listener))
        };
        self.members.iter().filter_map(listener).collect()
    }
}
