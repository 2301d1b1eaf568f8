//! Commands, their options and their JSON fields do not disappear.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use snakepit_cluster_tests::{Sandbox, interface, programs};

/// Fields whose keys are chosen by users, or depend on the value, the event or the tool.
const FREE: [&str; 16] = [
    "arguments",
    "metadata",
    "definition",
    "change",
    "value",
    "constraints",
    "access",
    "config",
    "recorded",
    "replayed",
    "from",
    "to",
    "default",
    "labels",
    "result",
    "error",
];

/// Add the paths of all fields, such as `nodes[].role`.
fn add_fields(command: &str, path: &str, json: &Json, lines: &mut BTreeSet<String>) {
    match json {
        Json::Object(fields) => {
            for (name, value) in fields {
                let path = match path {
                    "" => name.clone(),
                    path => format!("{path}.{name}"),
                };
                lines.insert(format!("{command} prints {path}"));
                if !FREE.contains(&name.as_str()) {
                    add_fields(command, &path, value, lines);
                }
            }
        }
        Json::Array(items) => {
            let path = format!("{path}[]");
            let items = items.iter();
            items.for_each(|item| add_fields(command, &path, item, lines));
        }
        _ => {}
    }
}

#[test]
fn no_part_of_the_interface_disappears() {
    let python = programs::python();
    let python = python.to_str().unwrap();
    let sandbox = Sandbox::with_node(&["--workers", "1", "--python", python]);
    let commands = sandbox.command(&["gen", "commands"]).output().unwrap();
    let commands = String::from_utf8(commands.stdout).unwrap();
    let mut lines: BTreeSet<String> = commands.lines().map(str::to_owned).collect();
    let file = |name: &str| sandbox.dir.path().join(name).to_str().unwrap().to_owned();
    let (session, events, head) = (file("session.json"), file("events.jsonl"), file("head"));
    let key = file("cluster.pub");
    let (backup, node) = (file("backup"), file("node-1/node.toml"));
    let (restored, data) = (file("restored.toml"), file("node-1/data"));
    let settings = format!(
        "[node]\nid = 1\ncluster_id = \"copy\"\ndata_dir = {:?}\n",
        file("restored")
    );
    std::fs::write(&restored, settings).unwrap();
    // The name of a command is its words before the first `|`.
    let script = format!(
        "session create|s --ttl 1h --meta a=b
         session create|sealed:s --subject ada
         session ls|
         session show|s
         var register|x 1 -s s --constraints {{\"min\":0}} --access {{\"watch\":{{\"principals\":[\"a\"]}}}}
         var set|y 2 -s s --meta unit=m
         var set|y 3 -s s
         var rollback|y 1 -s s
         var depend|x y -s s
         var lock|x --optimizer o --config a=b --lease 1h -s s
         var add|n 1 -s s
         var append|items 1 -s s
         session rollback|s --at 9 --dry-run
         var get|x -s s
         var show|x -s s
         var show|y -s s
         var ls|-s s
         var history|y -s s
         var blame|y -s s
         var unlock|x --force -s s
         var undepend|x y -s s
         var access|x --clear -s s
         var rm|x -s s
         program put|p {{\"a\":1}} -s s
         program get|p -s s
         program ls|-s s
         program rm|p -s s
         pool add|full --adapter snakepit.demo.showcase --size 1 --set journal=full --python PYTHON --wait 60s
         pool set|full queue_max=7
         pool resize|full 1
         pool ls|
         pool show|full
         pool stats|full
         worker ls|--wide
         tool ls|
         tool show|add
         call|increment name=y -s s --pool full --idempotency-key k
         job submit|add a=1 b=2 -s s --name j --delay 1h --retries 1
         job cancel|j@s
         job retry|j@s
         job wait|j@s
         job show|j@s
         job ls|
         job pause|--wait
         job resume|
         calls|
         log replay|
         log state|--at 2 -s s
         log diff|1 9 -s s
         log checkpoint|--out {head}
         log prove|1
         log prove|--old 1
         log verify|--checkpoint {head} --key {key}
         log export|--out {events}
         log archive|--through 2
         log segments|
         log keygen|{session}.key
         backup|{backup} --keys {backup}.keys --config {node}
         cluster keygen|{session}.node
         cluster certificate|--node-key {session}.node
         log blame|s
         subject ls|
         subject erase|ada
         session export|s --out {session}
         session import|{session} --as copy
         session fork|s --at 9 --as fork
         session rm|copy fork
         worker restart|--pool full
         pool rm|full
         cluster status|
         cluster transfer|1
         doctor|
         cluster kill|1
         cluster start|1
         cluster down|
         restore|{data} --config {restored}
         cluster up|--detach"
    );
    for line in script.lines() {
        let (command, rest) = line.trim().split_once('|').unwrap();
        let words = command.split(' ').chain(rest.split_whitespace());
        // The path may have spaces.
        let words: Vec<_> = words
            .map(|word| if word == "PYTHON" { python } else { word })
            .collect();
        let output = sandbox.run(&words);
        // `doctor` fails if something is missing on this machine.
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() || command == "doctor",
            "{line}: {error}"
        );
        let command = format!("snakepit {command}");
        let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Json>();
        for value in values {
            add_fields(&command, "", &value.unwrap(), &mut lines);
        }
    }
    sandbox.succeed(&["cluster", "down"]);
    interface::check("commands", &lines);
}
