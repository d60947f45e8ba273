//! `region keep`: prefixes whose keys stay in one region.

use bytes::Bytes;
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_proto::placement::{KeepPrefixRequest, Keeping, KeptPrefix};
use tinykv_records::text;

/// Flags of `region keep`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Keys in one region can be changed atomically, for example with Redis's MULTI and EXEC. A region is \
never split within a kept prefix, however large it grows. If the prefix already spans several regions, \
they remain until they are merged, and the exit code is 1. Keys with the same tag in braces, such as user:{42}:name, stay \
together without this command.")]
pub(crate) struct Keep {
    /// Key prefix, in the format of --format [default: list the kept prefixes]
    #[arg(value_name = "PREFIX")]
    prefix: Option<String>,
    /// Allow splits within the prefix again
    #[arg(long, aliases = ["off", "remove"], requires = "prefix")]
    end: bool,
}

/// A prefix whose keys are kept in one region.
#[derive(Clone, Debug, Serialize)]
struct PrefixRow {
    prefix: String,
    /// The regions that hold its keys.
    region_ids: Vec<u64>,
}

impl From<KeptPrefix> for PrefixRow {
    fn from(kept: KeptPrefix) -> PrefixRow {
        PrefixRow {
            prefix: text::escaped(&kept.prefix),
            region_ids: kept.region_ids,
        }
    }
}

impl Keep {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let prefix = match &self.prefix {
            Some(prefix) => global.parse_key(prefix)?,
            None => Bytes::new(),
        };
        let keeping = match (&self.prefix, self.end) {
            (None, _) => Keeping::Look,
            (Some(_), false) => Keeping::Begin,
            (Some(_), true) => Keeping::End,
        };
        let name = text::escaped(&prefix);
        let request = KeepPrefixRequest {
            header: None,
            keeping: keeping.into(),
            prefix,
        };
        let answer = global.link().call_until_answered(request).await?;
        let kept: Vec<PrefixRow> = answer.prefixes.into_iter().map(PrefixRow::from).collect();
        if global.output() == Output::Table && kept.is_empty() {
            output::print_line("no prefixes are kept together");
            return Ok(());
        }
        let header = ["prefix", "regions"];
        output::list(global.output(), &kept, &header, |kept| {
            let regions: Vec<String> = kept.region_ids.iter().map(u64::to_string).collect();
            vec![text::truncate_key(&kept.prefix), regions.join(",")]
        });
        let is_parted = |it: &&PrefixRow| it.prefix == name && it.region_ids.len() > 1;
        if keeping == Keeping::Begin
            && let Some(PrefixRow { prefix, region_ids }) = kept.iter().find(is_parted)
        {
            return Err(Failure::Refused(format!(
                "the keys of `{prefix}` are split no further, but span {} regions already: merge them with \
                 `tinykv-ctl region merge {} {}` and so on",
                region_ids.len(),
                region_ids[0],
                region_ids[1]
            )));
        }
        Ok(())
    }
}
