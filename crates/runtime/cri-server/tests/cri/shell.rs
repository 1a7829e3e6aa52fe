//! Runs typical BusyBox scripts in the toolbox image and checks their output.

use crate::support::{Node, container, exec, idle_container};

/// A script, and what it prints on both streams.
const SCRIPTS: [(&str, &str); 76] = [
    // The shell.
    ("(exit 3); x=$?; echo $x $?; y=$(exit 4); echo $?; false; $none; echo $?", "3 0\n4\n0\n"),
    (
        "f() { echo $?; }; (exit 3); f; (exit 4); case a in a) echo $?;; esac; false; for x in a; do echo $?; done",
        "3\n4\n1\n",
    ),
    (
        r#"echo {a,b}; bash -c 'x=1; echo p{"a b",x{3..1..2}} "{c,d}" ${x} {} $(echo {a..c})'"#,
        "{a,b}\npa b px3 px1 {c,d} 1 {} a b c\n",
    ),
    ("bash -c 'echo {01..3}'", "01 02 03\n"),
    ("f() { local x=in; echo \"$1 $x\"; return 3; }; x=out; f a; echo $? $x", "a in\n3 out\n"),
    ("x=1; while [ $x -lt 4 ]; do x=$((x * 2)); done; echo $x", "4\n"),
    ("for ((i = 0; i < 3; i++)); do printf $i; done; echo", "012\n"),
    ("for f in a 'b c' \"$(echo d  e)\"; do echo \"[$f]\"; done", "[a]\n[b c]\n[d e]\n"),
    ("set -- 'a b' c; for x; do echo \"<$x>\"; done; echo \"$#\"; shift; echo $1", "<a b>\n<c>\n2\nc\n"),
    ("[[ abc == a*c && ! -e /none ]] && [[ x1 =~ ^x[0-9]$ ]] && echo yes", "yes\n"),
    ("x=5; cat <<END\na $x $((x + 1))\n\\$x\nEND\ncat <<'END'\n$x\nEND", "a 5 6\n$x\n$x\n"),
    ("cat <<END | tr a-z A-Z\nlow\nEND", "LOW\n"),
    ("echo a b | while read x y; do echo $y$x; done", "ba\n"),
    ("printf 'a\\nb\\n' | { read x; echo \"first $x\"; cat; }", "first a\nb\n"),
    ("case linux-arm in *-arm | *-x86) echo cpu;; *) echo none;; esac", "cpu\n"),
    (
        "F=/a/b.tar.gz; echo ${F##*/} ${F%.*} ${F/b/c} ${#F} ${F:1:1} ${X:-none}",
        "b.tar.gz /a/b.tar /a/c.tar.gz 11 a none\n",
    ),
    ("[ $RANDOM != $RANDOM$RANDOM ] && echo random", "random\n"),
    ("sleep 0.01 & wait $!; echo $?", "0\n"),
    ("(exit 7) & wait $!; echo $?; false | true; echo $?", "7\n0\n"),
    ("set -o pipefail; false | true; echo $?", "1\n"),
    ("trap 'echo bye' EXIT; echo hi", "hi\nbye\n"),
    ("set -e; false || echo kept; f() { false; echo never; }; f; echo never", "kept\n"),
    (
        "echo one > /tmp/o; echo two >> /tmp/o; cat < /tmp/o; cat /none 2>/dev/null || echo no",
        "one\ntwo\nno\n",
    ),
    (": > /tmp/grows; exec 3< /tmp/grows; read x <&3; echo b >> /tmp/grows; read x <&3; echo $x", "b\n"),
    ("{ echo a; echo b >&2; } 2>&1 | sort -r", "b\na\n"),
    (
        "cd /tmp && mkdir -p g && touch g/1.txt g/2.txt && echo g/*.txt /t*p/g/1*",
        "g/1.txt g/2.txt /tmp/g/1.txt\n",
    ),
    ("A=1 env | grep ^A=; A=2; export A; sh -c 'echo $A'", "A=1\n2\n"),
    ("eval 'x=3'; echo $x; command -v cat; type f 2>&1 || true", "3\n/bin/cat\nf: not found\n"),
    ("yes | head -n 2; seq 3 | tail -n 1", "y\ny\n3\n"),
    ("if true; then exec > /tmp/e; fi; echo in; exec 1>&2; echo out; cat /tmp/e", "out\nin\n"),
    ("f() { return 1; }; f || echo no; f && echo yes; ! f; echo $?", "no\n0\n"),
    ("IFS=:; x=a:b::c; for y in $x; do echo \"<$y>\"; done", "<a>\n<b>\n<>\n<c>\n"),
    ("no-such-tool; echo $?", "no-such-tool: not found\n127\n"),
    ("echo x > /tmp/v; no-such-tool rm /tmp/v; echo $?; cat /tmp/v", "no-such-tool: not found\n127\nx\n"),
    ("printf '#!/bin/sh\\necho \"ran $1\"\\n' > /tmp/r.sh; /tmp/r.sh a; cd /tmp; ./r.sh b", "ran a\nran b\n"),
    (
        "umask 027; umask; touch /tmp/m; stat -c %a /tmp/m; (umask 0; umask); umask -S",
        "0027\n640\n0000\nu=rwx,g=rx,o=\n",
    ),
    (
        "set -- -v -ffile -x rest; while getopts vf: o; do echo \"$o $OPTARG\"; done; shift $((OPTIND - 1)); echo $1",
        "v \nf file\nIllegal option -x\n? \nrest\n",
    ),
    (
        "exec 3> /tmp/d; echo a >&3; (echo b >&3); echo c | cat >&3; exec 3>&-; cat /tmp/d; echo d >&3",
        "a\nb\nc\nsh: 3: bad file descriptor\n",
    ),
    ("printf '1\\n2\\n' > /tmp/i; exec 3< /tmp/i; read x <&3; read -u 3 y; echo $y$x", "21\n"),
    ("exec 3>&1; echo a | while read x; do echo \"got $x\" >&3; done", "got a\n"),
    (
        "{ until [ -e /tmp/read-done ]; do sleep 0.01; done; } | { read -t 0.01 x; echo $?; echo > /tmp/read-done; }; rm /tmp/read-done; echo abc | { read -n 2 x; echo $x; }",
        "1\nab\n",
    ),
    ("printf 'a\\\\ b:c:\\n' | { IFS=: read x y; echo \"<$x><$y>\"; }", "<a b><c>\n"),
    (
        "printf '%5.2f|%e|%g|%x|%o|%c|%5d|%-5s|%b\\n' 3.14159 1234.5 0.0001 255 8 abc 42 ab 'c\\td'",
        " 3.14|1.234500e+03|0.0001|ff|10|a|   42|ab   |c\td\n",
    ),
    (
        "set -o pipefail; seq 100000 | head -n 1; echo $?; seq 100000 | sed p | head -n 1; echo $?",
        "1\n141\n1\n141\n",
    ),
    ("old=$IFS; IFS=,; x=1,2; echo $x; IFS=$old; x='3 4'; for i in $x; do echo $i; done", "1 2\n3\n4\n"),
    (
        "ls /bin | grep -c '^cat$'; [ -x /bin/sh ] && echo sh; busybox --list | grep -c '^awk$'; help | grep -c getopts",
        "1\nsh\n1\n1\n",
    ),
    ("cd /tmp; cd; pwd; unset HOME; cd /tmp; cd; pwd; echo ~", "/\n/tmp\n~\n"),
    (
        "(exit 4) & (exit 5) & wait %1 $!; echo $?; ulimit -c; ulimit -n 9 2>/dev/null || echo fixed",
        "5\n0\nfixed\n",
    ),
    (
        "[[ web-12 =~ -([0-9]+)$ ]] && echo ${BASH_REMATCH[1]}; x=y; y=zed; echo ${!x} ${y^^}; echo a > /tmp/q; echo $(< /tmp/q)",
        "12\nzed ZED\na\n",
    ),
    // Tools.
    (
        "printf abcdef | dd bs=2 skip=1 count=1 status=none; dd if=/dev/zero of=/tmp/z bs=1k count=3; wc -c < /tmp/z",
        "cd3+0 records in\n3+0 records out\n3072 bytes copied\n3072\n",
    ),
    ("printf 'b 2\\na 10\\nc 1\\n' | sort -k2 -n | cut -d' ' -f1 | paste -sd, -", "c,b,a\n"),
    ("printf 'x=1\\ny=2\\n' | awk -F= '{ s += $2 } END { print s, NR }'", "3 2\n"),
    ("echo hello | sed -e 's/l\\(l\\)/<\\1>/' -e 's/o$/0/'", "he<l>0\n"),
    ("printf 'ab\\nAb\\nc+\\n' | grep -in 'a\\(b\\)$'; printf 'c+\\n' | grep -c 'c+'", "1:ab\n2:Ab\n1\n"),
    ("mkdir -p /tmp/f/d && echo x > /tmp/f/d/a.log && find /tmp/f -name '*.log' -exec cat {} \\;", "x\n"),
    ("printf 'a b\\nc\\n' | xargs -n 1 echo -; echo x | xargs -I {} echo '{}{}'", "- a\n- b\n- c\nxx\n"),
    (
        "printf abc | sha256sum; printf abc | md5sum",
        "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  -\n900150983cd24fb0d6963f7d28e17f72  -\n",
    ),
    (
        "printf 'hi\\n' | hexdump -C; echo aGk= | base64 -d",
        "00000000  68 69 0a                                          |hi.|\n00000003\nhi",
    ),
    ("date -u -d @86400 '+%F %T'; basename /a/b.c .c; dirname /a/b", "1970-01-02 00:00:00\nb\n/a\n"),
    ("ps | grep -c '^1 .*sleep infinity'; kill -0 1 && echo there", "1\nthere\n"),
    ("timeout 0.05 sleep 3600; echo $?", "124\n"),
    (
        "echo a > /tmp/l; ln -s l /tmp/s; readlink /tmp/s; cat /tmp/s; stat -c %F /tmp/s",
        "l\na\nsymbolic link\n",
    ),
    // The server sends EOF before the client has read its own input.
    (
        "nc -lp1235 > /tmp/nc < /dev/null & until (sleep 0.1; echo hi) | nc -w60 localhost 1235 2> /dev/null; do :; done; wait; cat /tmp/nc",
        "hi\n",
    ),
    (
        "ip a show lo; ip -br a",
        "1: lo: <LOOPBACK,UP>\n    inet 127.0.0.1/8 scope host lo\nip: invalid option -br\n",
    ),
    ("getent hosts nobody.invalid; echo $?", "2\n"),
    ("cd /tmp && tar cf t.tar l && rm l && tar xf t.tar && cat l; uname", "a\nWASI\n"),
    ("wget -T 1 -O- http://127.0.0.1:1/ 2>&1 | grep -c refused", "1\n"),
    (
        "cd /tmp && mkdir k && echo x > k/f && chmod 750 k/f && ln -s f k/l && tar czf k.tgz k && rm -r k && tar xzf k.tgz && ls -l k | cut -c1-10 && cat k/l",
        "total 4\n-rwxr-x---\nlrwxrwxrwx\nx\n",
    ),
    (
        "cd /tmp; echo hello > z; gzip z; zcat z.gz; gunzip z.gz && cat z; gunzip z; echo $?",
        "hello\nhello\ngunzip: z: unknown suffix, ignored\n1\n",
    ),
    (
        "cd /tmp; seq 3 > one; seq 2 4 > two; diff one two; diff -u one two | tail -n +3; cmp one two; diff -q one one; echo $?",
        "1d0\n< 1\n3a3\n> 4\n@@ -1,3 +1,3 @@\n-1\n 2\n 3\n+4\none two differ: char 1, line 1\n0\n",
    ),
    (
        "expr 2 + 3 \\* 4; expr abc : 'a\\(.\\)'; expr 1 / 0; echo $?; seq 0 0.5 1; printf 'v10\\nv9\\n' | sort -V",
        "14\nb\nexpr: division by zero\n2\n0.0\n0.5\n1.0\nv9\nv10\n",
    ),
    (
        "seq 4 | xargs -P 4 -n 1 sleep 0; echo $?; seq 3 | xargs -n 2; seq 5 | head -n -3; seq 5 | tail -n +5",
        "0\n1 2\n3\n1\n2\n5\n",
    ),
    (
        "cd /tmp; touch o; chown root o; echo $?; chown 12 o; echo $?; chmod g=u,o= o; stat -c %a o; install -m 700 o p; ls -l p | cut -c1-10",
        "0\nchown: o: Operation not permitted: file ownership cannot be changed\n1\n660\n-rwx------\n",
    ),
    (
        "awk 'BEGIN { system(\"echo a; exit 3\"); \"echo b c\" | getline x; print x; print gensub(/(b)(c)/, \"\\\\2\\\\1\", \"g\", \"abc\") }'",
        "a\nb c\nacb\n",
    ),
    (
        "awk 'BEGIN { print \"b\\na\" | \"sort\"; close(\"sort\"); while ((\"seq 2\" | getline n) > 0) s += n; print s, system(\"exit 3\") }'",
        "a\nb\n3 3\n",
    ),
    (
        "printf 'a,b;c' | awk -v RS=';' -F, '{ $3 = NR; print; x[$1] } END { for (k in x) printf \"%s \", k; print length(x) }'",
        "a b 1\nc  2\na c 2\n",
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn scripts_match_standard_shell_behavior() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(idle_container("toolbox")).await;
    let mut wrong = Vec::new();
    for (script, expected) in SCRIPTS {
        let done = exec(&node, &id, &["sh", "-c", &format!("{{ {script}\n}} 2>&1")], 60).await;
        let output =
            done.map_or_else(|error| error.to_string(), |done| String::from_utf8(done.stdout).unwrap());
        if output != expected {
            wrong.push(format!("{script}\n  expected {expected:?}\n  was      {output:?}"));
        }
    }
    assert!(wrong.is_empty(), "{} scripts:\n{}", wrong.len(), wrong.join("\n"));
}

/// The graceful shutdown idiom used in manifests.
#[tokio::test(flavor = "multi_thread")]
async fn shell_receives_stop_signal() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let script = "trap 'echo stopping; exit 3' TERM; echo ready; while :; do sleep 0.01; done";
    let id = pod.run(container("toolbox", &["sh", "-c", script])).await;
    pod.wait_for_log("toolbox", |lines| !lines.is_empty()).await;
    node.stop_container(&id, 60).await;
    assert_eq!(node.exited(&id).await.exit_code, 3);
    assert_eq!(pod.log("toolbox"), ["stdout F ready", "stdout F stopping"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn child_processes_exit_with_command() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(idle_container("toolbox")).await;
    let count = async |name: &str| {
        let done = exec(&node, &id, &["sh", "-c", &format!("ps | grep -c '[ ]{name}'")], 0).await.unwrap();
        String::from_utf8(done.stdout).unwrap().trim().to_owned()
    };
    // A timeout kills the shell's foreground children too.
    assert!(exec(&node, &id, &["sh", "-c", "sleep 1000 | cat"], 1).await.is_err());
    let until = async |name: &str, expected: &str| {
        let reached = async {
            while count(name).await != expected {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(crate::support::TIMEOUT, reached).await.expect(name);
    };
    until("sleep 1000", "0").await;
    // Background processes keep running.
    exec(&node, &id, &["sh", "-c", "sleep 2000 >/dev/null 2>&1 &"], 0).await.unwrap();
    // The shell may have ended before its child has started the program.
    until("sleep 2000", "1").await;
}
