//! The subcommands of `CLIENT` for client-side caching.

use bytes::Bytes;

use super::{Action, Call, Plan, Reply, Session, excerpt, is_among, parse_integer, syntax_error};

/// Maximum number of a connection's prefixes, and their maximum total size.
const PREFIXES_MAX: usize = 1_024;
const PREFIX_BYTES_MAX: usize = 64 << 10;

/// The options of `CLIENT TRACKING ON`.
#[derive(Debug, Default)]
pub(crate) struct TrackingOptions {
    selection: Selection,
    /// The connection that gets the invalidations instead.
    pub(crate) redirect: Option<u64>,
    pub(crate) prefixes: Vec<Bytes>,
    has_no_loop: bool,
    /// Whether `CLIENT CACHING` has made an exception for the next command.
    pub(crate) has_exception: bool,
}

/// The keys that a connection hears of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Selection {
    #[default]
    Read,
    OptIn,
    OptOut,
    Broadcast,
}

impl TrackingOptions {
    /// Returns whether the keys that the next command reads are tracked.
    pub(crate) fn tracks_reads(&self) -> bool {
        match self.selection {
            Selection::Read | Selection::OptOut => !self.has_exception,
            Selection::OptIn | Selection::Broadcast => self.has_exception,
        }
    }

    fn parse(words: &[Bytes]) -> Result<TrackingOptions, Reply> {
        let (mut options, mut words) = (TrackingOptions::default(), words.iter());
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(syntax_error);
            let before = options.selection;
            match &word.to_ascii_lowercase()[..] {
                b"redirect" if options.redirect.is_none() => {
                    options.redirect = Some(parse_integer(value()?)?.cast_unsigned())
                }
                b"prefix" => options.prefixes.push(Bytes::copy_from_slice(value()?)),
                b"noloop" => options.has_no_loop = true,
                b"optin" => options.selection = Selection::OptIn,
                b"optout" => options.selection = Selection::OptOut,
                b"bcast" => options.selection = Selection::Broadcast,
                _ => return Err(syntax_error()),
            }
            if ![Selection::Read, options.selection].contains(&before) {
                return Err(Reply::error("BCAST, OPTIN and OPTOUT exclude each other"));
            }
        }
        Ok(options)
    }

    /// Completes and checks the prefixes, given the options that are in force.
    fn merge(&mut self, earlier: Option<&TrackingOptions>) -> Result<(), Reply> {
        if earlier.is_some_and(|it| it.selection != self.selection) {
            return Err(Reply::error(
                "turn tracking off before changing BCAST, OPTIN or OPTOUT",
            ));
        }
        let prefixes = &mut self.prefixes;
        match (self.selection, prefixes.is_empty()) {
            (Selection::Broadcast, true) => prefixes.push(Bytes::new()),
            (Selection::Broadcast, false) | (_, true) => {}
            _ => {
                return Err(Reply::error(
                    "PREFIX option requires BCAST mode to be enabled",
                ));
            }
        }
        prefixes.extend(earlier.iter().flat_map(|it| it.prefixes.clone()));
        prefixes.sort_unstable();
        prefixes.dedup();
        if prefixes.len() > PREFIXES_MAX
            || prefixes.iter().map(Bytes::len).sum::<usize>() > PREFIX_BYTES_MAX
        {
            return Err(Reply::error(format!(
                "a connection tracks at most {PREFIXES_MAX} prefixes, of {PREFIX_BYTES_MAX} bytes in all"
            )));
        }
        match prefixes
            .array_windows()
            .find(|[short, long]| long.starts_with(short))
        {
            Some([short, long]) => Err(Reply::error(format!(
                "the prefixes '{}' and '{}' overlap",
                excerpt(short),
                excerpt(long)
            ))),
            None => Ok(()),
        }
    }
}

pub(super) fn switch(how: &Bytes, options: &[Bytes], session: &mut Session) -> Plan {
    let (mut options, clients) = (TrackingOptions::parse(options)?, &session.shared.clients);
    if is_among(how, &["off"]) {
        session.stop_tracking();
        return Ok(Action::Answer(Reply::OK));
    } else if !is_among(how, &["on"]) {
        return Err(syntax_error());
    } else if session.is_queueing() {
        return Err(Reply::error(
            "tracking cannot be turned on inside a transaction",
        ));
    }
    options.merge(session.tracking.as_deref())?;
    if options
        .redirect
        .is_some_and(|id| session.own_connection(id).is_none())
    {
        return Err(Reply::error(
            "the client to redirect to must be connected to the same store, as the same user",
        ));
    }
    if let Some(client) = clients.get(session.id) {
        clients.tracking.add(client, &options.prefixes);
    }
    session.tracking = Some(Box::new(options));
    session.publish();
    Ok(Action::Call(Call::Track))
}

pub(super) fn caching(choice: &Bytes, session: &mut Session) -> Plan {
    let (needed, name) = match &choice.to_ascii_lowercase()[..] {
        b"yes" => (Selection::OptIn, "OPTIN"),
        b"no" => (Selection::OptOut, "OPTOUT"),
        _ => return Err(syntax_error()),
    };
    let options = session
        .tracking
        .as_mut()
        .filter(|it| it.selection == needed);
    options
        .ok_or_else(|| Reply::error(format!("this needs CLIENT TRACKING ON {name}")))?
        .has_exception = true;
    Ok(Action::Answer(Reply::OK))
}

/// Returns the reply to `CLIENT GETREDIR`.
pub(super) fn redirect(session: &Session) -> Reply {
    session.tracking.as_ref().map_or(Reply::Integer(-1), |it| {
        Reply::count(it.redirect.unwrap_or(0))
    })
}

/// Returns the reply to `CLIENT TRACKINGINFO`.
pub(super) fn info(session: &Session) -> Reply {
    let off = TrackingOptions::default();
    let options = session.tracking.as_deref().unwrap_or(&off);
    let is = |selection| options.selection == selection;
    let flags = [
        ("on", session.tracking.is_some()),
        ("off", session.tracking.is_none()),
        ("bcast", is(Selection::Broadcast)),
        ("optin", is(Selection::OptIn)),
        ("caching-yes", is(Selection::OptIn) && options.has_exception),
        ("optout", is(Selection::OptOut)),
        ("caching-no", is(Selection::OptOut) && options.has_exception),
        ("noloop", options.has_no_loop),
        (
            "broken_redirect",
            options
                .redirect
                .is_some_and(|id| session.own_connection(id).is_none()),
        ),
    ];
    let flags = flags.iter().filter(|it| it.1).map(|it| Reply::text(it.0));
    Reply::record(vec![
        ("flags", Reply::Set(flags.collect())),
        ("redirect", redirect(session)),
        ("prefixes", Reply::strings(options.prefixes.clone())),
    ])
}
