//! Expands the forms of `forms.txt` into commands whose parts are as numerous or as long as allowed.

use tinykv_env::Prng;
use tinykv_harness::resp::command;
use tinykv_keys::VALUE_BYTES_MAX;

/// The number of arguments that a store of 128 MiB accepts.
pub(super) const ARGUMENTS_MAX: usize = 131_072;

/// The size of the largest command, and one just below that of the largest transaction.
const COMMAND_BYTES: usize = 32 << 20;
const TRANSACTION_BYTES: usize = 14 << 20;

/// The length of a long key. It leaves room for the prefix of a database.
const LONG_KEY_BYTES: usize = 65_000;

/// The length of a short key or value.
const SHORT_BYTES: usize = 8;

/// One or more commands with placeholders.
#[derive(Clone, Debug)]
pub(super) struct Form {
    pub(super) text: String,
    pub(super) is_malformed: bool,
}

/// The way in which a form is filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// As many short parts as allowed.
    Numerous,
    /// A long first key, value and pattern, and then thousands of short ones in alternating regions.
    Lopsided,
    /// Few parts, which fill a transaction.
    Long,
    /// As many parts as allowed, which fill a command.
    Largest,
}

/// Words that occur once, or that are repeated up to a number of times.
struct Part<'a> {
    words: Vec<&'a str>,
    repetitions_max: Option<usize>,
}

/// The source of the words for one form in one shape.
struct Filler {
    shape: Shape,
    repetitions: usize,
    /// The length of a placeholder, unless it is a key or the shape is lopsided.
    word_bytes: usize,
    /// The number of placeholders so far, which makes each distinct.
    filled: usize,
    /// The placeholders that have occurred.
    seen: Vec<String>,
}

/// Returns all forms, with one for each alternative of a line.
pub(super) fn all() -> Vec<Form> {
    let lines = include_str!("forms.txt").lines();
    let mut forms = Vec::new();
    for line in lines.filter(|it| !it.is_empty() && !it.starts_with('#')) {
        let text = line.trim_start_matches("! ");
        let choice = text.split(' ').find(|it| it.contains('|')).unwrap_or(text);
        forms.extend(choice.split('|').map(|word| Form {
            text: text.replacen(choice, word, 1),
            is_malformed: line.starts_with('!'),
        }));
    }
    forms
}

impl Form {
    /// Returns the name of the first command.
    pub(super) fn name(&self) -> &str {
        self.text.split(' ').next().expect("a form has a word")
    }

    /// Returns the shapes that give different commands.
    pub(super) fn shapes(&self) -> &'static [Shape] {
        let is_repeated = self.text.split(' ').any(|it| it == ")");
        match (is_repeated, self.text.split(' ').any(is_placeholder)) {
            (true, true) => &[
                Shape::Numerous,
                Shape::Lopsided,
                Shape::Long,
                Shape::Largest,
            ],
            (true, false) => &[Shape::Numerous],
            (false, true) => &[Shape::Long],
            (false, false) => &[Shape::Numerous],
        }
    }

    /// Returns the encoded commands.
    pub(super) fn encode(&self, shape: Shape, random: &mut Prng) -> Vec<u8> {
        let parts = self.parts();
        let mut filler = Filler::new(&parts, shape, random);
        let (mut bytes, mut words) = (Vec::new(), Vec::<Vec<u8>>::new());
        let mut end_command = |words: &mut Vec<Vec<u8>>| {
            bytes.extend(command(&Vec::from_iter(words.iter().map(Vec::as_slice))));
            words.clear();
        };
        for part in &parts {
            let repetitions = part.repetitions_max.map_or(1, |_| filler.repetitions);
            for number in 1..=repetitions {
                for word in &part.words {
                    match *word {
                        ";" => end_command(&mut words),
                        _ => words.push(filler.fill(word, number)),
                    }
                }
            }
        }
        end_command(&mut words);
        bytes
    }

    fn parts(&self) -> Vec<Part<'_>> {
        let part = |repetitions_max| Part {
            words: Vec::new(),
            repetitions_max,
        };
        let mut parts = vec![part(None)];
        for word in self.text.split(' ') {
            match word.strip_suffix('(') {
                Some(count) => parts.push(part(Some(count.parse().unwrap_or(usize::MAX)))),
                None if word == ")" => parts.push(part(None)),
                None => parts.last_mut().expect("there is one").words.push(word),
            }
        }
        parts
    }
}

impl Filler {
    fn new(parts: &[Part<'_>], shape: Shape, random: &mut Prng) -> Filler {
        // Returns the number of matching words that occur once, and in each repetition.
        let count = |matches: fn(&str) -> bool| {
            [false, true].map(|is_repeated| {
                let chosen = parts
                    .iter()
                    .filter(|it| it.repetitions_max.is_some() == is_repeated);
                chosen
                    .flat_map(|it| &it.words)
                    .filter(|it| matches(it))
                    .count()
            })
        };
        let [fixed, repeated] = count(|word| word != ";");
        let wanted = match shape {
            Shape::Numerous | Shape::Largest => (ARGUMENTS_MAX - fixed) / repeated.max(1),
            Shape::Lopsided => random.between(2_000, 4_000) as usize,
            Shape::Long => 1 << random.below(8),
        };
        let repetitions = parts
            .iter()
            .filter_map(|it| it.repetitions_max)
            .fold(wanted, usize::min);
        let [fixed, repeated] = count(is_placeholder);
        let placeholders = (fixed + repetitions * repeated).max(1);
        let word_bytes = match shape {
            Shape::Numerous | Shape::Lopsided => SHORT_BYTES,
            Shape::Long => TRANSACTION_BYTES / placeholders,
            // The other words are short.
            Shape::Largest => (COMMAND_BYTES - ARGUMENTS_MAX * SHORT_BYTES) / placeholders,
        };
        Filler {
            shape,
            repetitions,
            word_bytes: word_bytes.min(VALUE_BYTES_MAX),
            filled: 0,
            seen: Vec::new(),
        }
    }

    /// Returns the bytes of a word in the repetition `number`.
    fn fill(&mut self, word: &str, number: usize) -> Vec<u8> {
        match word {
            "I" => number.to_string().into_bytes(),
            "N" => self.repetitions.to_string().into_bytes(),
            _ if is_placeholder(word) => self.fill_placeholder(word, number),
            _ => word.replace('~', " ").into_bytes(),
        }
    }

    fn fill_placeholder(&mut self, word: &str, number: usize) -> Vec<u8> {
        let is_lopsided = self.shape == Shape::Lopsided;
        let is_first = !self.seen.iter().any(|it| it == word);
        self.seen.extend(is_first.then(|| word.to_owned()));
        self.filled += 1;
        let len = match word {
            _ if is_lopsided && is_first => LONG_KEY_BYTES,
            "K" => self.word_bytes.min(LONG_KEY_BYTES),
            _ => self.word_bytes,
        };
        // The store's keys are split at `m`. An unclosed class extends to the end of its pattern.
        let start = match word {
            "P" => "*[",
            _ if is_lopsided && number.is_multiple_of(2) => "z",
            _ => "a",
        };
        let mut bytes = vec![b'~'; len];
        let distinct = format!("{start}{}", self.filled);
        bytes[..distinct.len()].copy_from_slice(distinct.as_bytes());
        bytes
    }
}

fn is_placeholder(word: &str) -> bool {
    matches!(word, "K" | "V" | "P")
}
