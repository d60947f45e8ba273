//! Parses replies, and removes from them what may differ between two correct servers.

use std::io::BufRead;

use bytes::Bytes;

/// A reply, with the byte that marks its type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Frame {
    Line(char, String),
    Bulk(Bytes),
    Items(char, Vec<Frame>),
}

impl Frame {
    pub(crate) fn read(input: &mut dyn BufRead) -> Frame {
        let mut line = String::new();
        input.read_line(&mut line).expect("a reply");
        let text = line.strip_suffix("\r\n").expect("a whole line");
        let marker = char::from(text.as_bytes()[0]);
        match (marker, text[1..].parse::<usize>()) {
            ('$' | '=', Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                input.read_exact(&mut bytes).expect("a whole string");
                Frame::Bulk(Bytes::from(bytes).slice(..len))
            }
            ('*' | '~' | '%', Ok(len)) => {
                let len = if marker == '%' { 2 * len } else { len };
                Frame::Items(marker, (0..len).map(|_| Frame::read(input)).collect())
            }
            _ => Frame::Line(marker, text[1..].to_owned()),
        }
    }

    pub(crate) fn items(&mut self) -> &mut [Frame] {
        match self {
            Frame::Items(_, items) => items,
            _ => &mut [],
        }
    }

    /// Sorts the items in groups of `width`.
    pub(crate) fn sort(&mut self, width: usize) {
        let mut groups: Vec<Vec<Frame>> =
            self.items().chunks(width).map(<[Frame]>::to_vec).collect();
        groups.sort();
        self.items().clone_from_slice(&groups.concat());
    }

    /// Removes unspecified orders, random choices, and the time that the run takes.
    pub(crate) fn normalize(&mut self, name: &[u8], now_ms: i64) {
        match (name, self.items()) {
            (b"KEYS" | b"SMEMBERS" | b"SUNION" | b"SINTER" | b"SDIFF", _) => self.sort(1),
            (b"SCAN" | b"SSCAN", [_, page]) => page.sort(1),
            (b"ZSCAN", [_, page]) => page.sort(2),
            (b"SPOP" | b"SRANDMEMBER" | b"HRANDFIELD" | b"ZRANDMEMBER" | b"RANDOMKEY", _) => {
                self.blank()
            }
            // A value has many payloads, which `exchange` checks.
            (b"DUMP", _) => self.blank(),
            (b"TTL" | b"HTTL", _) => self.round(0, 10_000),
            (b"PTTL" | b"HPTTL", _) => self.round(0, 10_000_000),
            (b"XPENDING", rows @ [Frame::Items(..), ..]) => rows
                .iter_mut()
                .for_each(|row| row.items()[2].round_ms(now_ms)),
            ([b'G', b'E', b'O', ..], _) => self.reprint_doubles(),
            (b"FUNCTION", libraries @ [Frame::Items(..), ..]) => {
                libraries.iter_mut().for_each(|it| it.items()[5].sort(1));
                self.sort(1);
            }
            (b"FUNCTION", []) => self.blank_conflict(),
            (b"XINFO", _) => self.normalize_info(now_ms),
            _ => {}
        }
    }

    fn normalize_info(&mut self, now_ms: i64) {
        let mut label = Bytes::new();
        for item in self.items() {
            match item {
                Frame::Line(':', number) if label.starts_with(b"radix-tree") => number.clear(),
                Frame::Line(':', number) if label == "idle" || number.len() > 12 => {
                    item.round_ms(now_ms)
                }
                Frame::Bulk(bytes) => label = bytes.clone(),
                _ => item.normalize_info(now_ms),
            }
        }
    }

    /// Prints each double in its shortest form. Redis gives coordinates more digits than they have.
    fn reprint_doubles(&mut self) {
        match self {
            Frame::Line(',', text) => *text = text.parse::<f64>().expect("a number").to_string(),
            _ => self.items().iter_mut().for_each(Frame::reprint_doubles),
        }
    }

    /// Removes the name of a function that exists already. Redis reports a random one of several.
    fn blank_conflict(&mut self) {
        if let Frame::Line('-', text) = self
            && text.starts_with("ERR Function ")
            && text.ends_with(" already exists")
        {
            *text = "ERR Function already exists".to_owned();
        }
    }

    /// Keeps only the shape.
    fn blank(&mut self) {
        match self {
            Frame::Bulk(bytes) => bytes.clear(),
            Frame::Line(',', number) => number.clear(),
            _ => self.items().iter_mut().for_each(Frame::blank),
        }
    }

    /// Rounds a duration or a Unix time in milliseconds.
    fn round_ms(&mut self, now_ms: i64) {
        let is_unix = matches!(self, Frame::Line(_, number) if number.len() > 12);
        self.round(if is_unix { now_ms } else { 0 }, 10_000_000);
    }

    /// Rounds all integers that are not negative to whole steps from `origin`.
    fn round(&mut self, origin: i64, step: i64) {
        if let Frame::Line(':', text) = self
            && let Ok(number @ 0..) = text.parse::<i64>()
        {
            *text = (number - origin)
                .saturating_add(step / 2)
                .div_euclid(step)
                .to_string();
        }
        self.items()
            .iter_mut()
            .for_each(|item| item.round(origin, step));
    }
}
