//! Compares random libraries, and the calls of their functions, with those of a real server.

use bytes::{Bytes, BytesMut};
use tinykv_types::commands;
use tinykv_types::functions::Libraries;
use tinykv_types::rdb::payload;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::Unit;
use tinykv_types::workspace::Workspace;

use crate::frame::Frame;
use crate::generate::Generator;
use crate::server::Server;
use crate::{FUNCTIONS, Oracle, Reference, setting};

/// Each placeholder of a library, with its usual and its rare replacements.
const PARTS: [(&str, &str, &str); 6] = [
    (
        "<head>",
        "#!lua name=a|#!lua name=b|#!LUA  NAME=\"c\"",
        "|#!lua|#!js name=a|#!lua name=a name=b|#!lua name=a x|#!lua name=|#!lua name=a-b|#!lua name='a",
    ),
    (
        "<statement>",
        "redis.register_function(<name>, <callback>)|\
         redis.register_function{function_name=<name>, callback=<callback>, <option>}",
        "|(|x = 1|local x = nil + 1|local x = math|redis.call('ping')|redis.x = 1|\
         redis.log(redis.LOG_DEBUG, redis.REDIS_VERSION:rep(2))|redis.register_function()|\
         redis.register_function(1)|redis.register_function{}|redis.register_function{function_name='f'}",
    ),
    ("<name>", "'f'|'g'|'Other_1'|7", "''|'a-b'|{}"),
    (
        "<option>",
        "|description='text'|flags={'no-writes'}|FLAGS={'allow-stale', 'No-Writes'}|flags={'allow-oom'}",
        "1|[true]=1|description={}|flags=1|flags={'x'}|flags={{}}",
    ),
    ("<callback>", "function(keys, args)\n<body> end", "1"),
    (
        "<body>",
        "return redis.call(unpack(args))|return {keys, cjson.encode(args), redis.pcall(unpack(args))}|\
         redis.setresp(3) return redis.call(unpack(args))",
        "return KEYS|x = 1|error('x')|early.register_function()|early.call()|redis.register_function()",
    ),
];

#[test]
fn functions_agree_with_redis() {
    let Some(server) = Server::start("redis-server", "7.0") else {
        return;
    };
    let mut oracle = Oracle::new(Reference::Redis, server, FUNCTIONS);
    while oracle.compared < setting("TINYKV_ORACLE_COMMANDS", 1_500) {
        oracle.compared += 1;
        if oracle.compared.is_multiple_of(20) {
            let policy = oracle.generator.pick("REPLACE FLUSH", ' ');
            oracle.exchange("FUNCTION DUMP", &format!("FUNCTION RESTORE VALUE {policy}"));
        }
        let generator = &mut oracle.generator;
        let template = oracle.templates[generator.below(oracle.templates.len() as u64) as usize];
        let mut words = generator.commands(template).remove(0);
        if let Some(word) = words.iter_mut().find(|word| *word == "CODE") {
            *word = library(generator).into();
        } else if generator.below(6) == 0 {
            generator.mutate(&mut words);
        }
        let (protocol, version) =
            [(Protocol::Resp2, "2"), (Protocol::Resp3, "3")][generator.below(2) as usize];
        oracle.server.call(&["HELLO", version]);
        let unit = Unit {
            commands: vec![words.clone()],
            protocol,
            ..Unit::default()
        };
        let theirs = oracle.server.run(&unit).remove(0);
        let ours = oracle.serve(unit);
        assert_eq!(oracle.compare(&words, [ours, theirs]), Ok(()));
    }
}

#[test]
fn a_restore_of_libraries_follows_its_policy_or_changes_nothing() {
    let Some(server) = Server::start("redis-server", "7.0") else {
        return;
    };
    let mut oracle = Oracle::new(Reference::Redis, server, FUNCTIONS);
    // Each pair of letters names a library and its function.
    for (pairs, policy) in [
        ("af bg", "APPEND"),
        ("ch ai", "APPEND"),
        ("ch df", "APPEND"),
        ("ch", "APPEND"),
        ("ag bf", "REPLACE"),
        ("ah", "REPLACE"),
        ("dk e-", "FLUSH"),
        ("dg", "FLUSH"),
    ] {
        let codes = pairs.split(' ').map(|pair| {
            let (name, function) = pair.split_at(1);
            format!("#!lua name={name}\nredis.register_function('{function}', function() end)")
                .into()
        });
        let payload = payload::encode_libraries(&Vec::from_iter(codes));
        let words = vec!["FUNCTION".into(), "RESTORE".into(), payload, policy.into()];
        let [ours, theirs] = oracle.run_each([words.clone(), words]);
        assert_eq!(ours, theirs, "{pairs} {policy}");
        oracle.assert_same("FUNCTION LIST WITHCODE");
    }
}

fn library(generator: &mut Generator) -> String {
    let mut code = "<head>\nlocal early = redis".to_owned();
    code += &"\n<statement>".repeat(1 + generator.below(2) as usize);
    // With two faults, the error would depend on the order of a table.
    let mut has_fault = false;
    for (placeholder, usual, rare) in PARTS {
        while code.contains(placeholder) {
            let is_rare = !has_fault && generator.below(10) == 0;
            has_fault |= is_rare;
            code = code.replacen(
                placeholder,
                generator.pick(if is_rare { rare } else { usual }, '|'),
                1,
            );
        }
    }
    code
}

impl Oracle {
    /// Answers a unit of one command, with the part that the connection's store has in functions.
    pub(crate) fn serve(&mut self, unit: Unit) -> Frame {
        let (mut out, protocol) = (BytesMut::new(), unit.protocol);
        let (Ok(reply) | Err(reply)) = self.execute(unit);
        reply.encode(protocol, &mut out);
        Frame::read(&mut &out[..])
    }

    fn execute(&mut self, mut unit: Unit) -> Result<Reply, Reply> {
        let words: &mut [Bytes] = &mut unit.commands[0];
        let spec = commands::find(&words[0]).expect("a known command");
        spec.check_arity(words).map_err(Reply::coded_error)?;
        if spec.name == "function" {
            let (reply, next) = self.libraries.execute(words, tinykv_lua::load_library)?;
            self.libraries = next
                .encode()
                .and_then(|it| Libraries::decode(&it))
                .unwrap_or_default();
            return Ok(reply);
        }
        if spec.name.starts_with("fcall") {
            let code = &self.libraries.resolve(words)?.code;
            self.scripts.runner("", std::slice::from_ref(code));
        }
        let mut workspace = Workspace::new(self.memory.now, self.compared, 64);
        let reply = self.evaluate(&mut workspace, unit).remove(0);
        self.commit(workspace);
        Ok(Reply::Encoded(reply))
    }
}
