//! Generates random commands from templates.
//!
//! In a template, `a|b` is a choice, `a,b` are two words, `[a]` is optional, `a+` is repeated, and `%name`
//! is a random argument. `;` separates commands that stay together, in which `=` is the first one's key.

use bytes::Bytes;
use tinykv_types::rdb::payload;
use xxhash_rust::xxh3::xxh3_64;

/// A seeded source of commands.
pub(crate) struct Generator {
    counter: u64,
    /// The time of the whole run, in milliseconds since 1970.
    now_ms: u64,
    /// The first part of the newest stream id.
    newest: u64,
}

impl Generator {
    pub(crate) fn new(seed: u64, now_ms: u64) -> Generator {
        Generator {
            counter: seed << 32,
            now_ms,
            newest: 20,
        }
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.counter += 1;
        xxh3_64(&self.counter.to_le_bytes()) % bound
    }

    pub(crate) fn pick<'a>(&mut self, choices: &'a str, separator: char) -> &'a str {
        let choices: Vec<&str> = choices.split(separator).collect();
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Returns the commands of one template.
    pub(crate) fn commands(&mut self, template: &str) -> Vec<Vec<Bytes>> {
        let mut commands: Vec<Vec<Bytes>> = Vec::new();
        for command in template.split(" ; ") {
            let mut words = Vec::new();
            for token in command.split(' ') {
                match token {
                    "=" => words.push(commands[0][1].clone()),
                    _ => self.expand(token, &mut words),
                }
            }
            commands.push(words);
        }
        commands
    }

    /// Makes a command likely to be wrong.
    pub(crate) fn mutate(&mut self, words: &mut Vec<Bytes>) {
        for _ in 0..=self.below(2) {
            let junk = self.pick("bad -1 0 -1.5 nan COUNT LIMIT", ' ').into();
            match (self.below(3), self.below(words.len() as u64) as usize) {
                (0, at @ 1..) => words.truncate(at),
                (_, at @ 2..) => words[at] = junk,
                _ => words.push(junk),
            }
        }
    }

    fn expand(&mut self, token: &str, words: &mut Vec<Bytes>) {
        if let Some(inner) = token
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            (0..self.below(2)).for_each(|_| self.expand(inner, words));
        } else if let Some(inner) = token.strip_suffix('+') {
            (0..=self.below(5)).for_each(|_| self.expand(inner, words));
        } else {
            for word in self.pick(token, '|').split(',') {
                words.push(match word {
                    "%string" => payload::encode_string(self.word("%v").as_bytes()),
                    "%list" => payload::seal(b"\x01\x02\x01a\x01b".to_vec(), 9),
                    _ => self.word(word).into(),
                });
            }
        }
    }

    fn one_of(&mut self, choices: &str) -> String {
        let choice = self.pick(choices, ' ');
        self.word(choice)
    }

    fn word(&mut self, word: &str) -> String {
        let Some((prefix, name)) = word.split_once('%') else {
            return word.to_owned();
        };
        let argument = match name {
            "k" | "h" | "l" | "s" | "z" | "x" if self.below(40) > 0 => {
                format!("{name}{}", self.below(3))
            }
            "k" | "h" | "l" | "s" | "z" | "x" | "any" => self.one_of("%k %h %l %s %z %x"),
            // These keys are kept from other commands, which would see a HyperLogLog's cached count.
            "p" => format!("{name}{}", self.below(3)),
            "g" => self.one_of("g0 g0 g0 a-group-whose-name-is-long"),
            "c" => self.one_of("c0 c1 a-consumer-whose-name-is-long"),
            "m" => self.one_of("a b  %n m%n m%n members-with-a-long-prefix-%n"),
            "v" => self.one_of("%m %i v%exact some-value-that-needs-a-page-of-its-own-%i"),
            "n" => self.below(12).to_string(),
            "i" => self.one_of("%n %n -1 -2 -3 -7 -1%n 1%n"),
            "huge" => self.one_of("9223372036854775807 -9223372036854775807 9223372036854775808"),
            "exact" => self.one_of("%i 0.5 -2.25 1e3 +.125"),
            "f" => self.one_of("%i %n 1 1 %exact 0.1 -3.3e-7 1e30 1.7e300 inf -inf"),
            "score" => self.one_of("%f (%f -inf +inf"),
            "lex" => self.one_of("[%m (%m [%m (%m - +"),
            "glob" => self.one_of("* m* ?1 *[1-3] [^m]* *-*-?"),
            "type" => self.one_of("u1 u4 i5 u8 i16 u63 i64 u64"),
            "lon" => {
                self.one_of("13.%digits 13.%digits -0.%digits 95.%digits 179.%digits -179.%digits")
            }
            "lat" => self.one_of("52.%digits 52.%digits -0.%digits 70.%digits -84.%digits"),
            "digits" => self.below(1_000_000).to_string(),
            "far" => (self.below(40_000) >> self.below(12)).to_string(),
            "unit" => self.one_of("km km KM mi m ft"),
            "ttl" => ((1 + self.below(4)) * 1_000_000).to_string(),
            "pttl" => self.word("%ttl") + "000",
            "at" => (self.now_ms / 1000 + (1 + self.below(4)) * 1_000_000).to_string(),
            "pat" => self.word("%at") + self.pick("000 700", ' '),
            "id" => (self.newest - self.below(8)).to_string() + self.pick(" -0 -1", ' '),
            "edge" => self.one_of("- + %id (%id"),
            "next" => {
                self.newest += self.below(2);
                self.newest.to_string() + self.pick(" -* -* -1", ' ')
            }
            _ => panic!("unknown argument {word}"),
        };
        format!("{prefix}{argument}")
    }
}
