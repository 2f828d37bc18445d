//! Redis requests.

use super::Seeds;

pub(super) fn add(seeds: &mut Seeds) {
    for (name, text) in [
        ("array", "*3\r\n$3\r\nSET\r\n$0\r\n\r\n$2\r\n\r\n\r\n"),
        ("empty", "*0\r\n*-1\r\n\r\nPING\r\n"),
        ("quotes", "SET \"a\\x41\\n\" 'b\\''\r\n"),
        ("hello", "HELLO 3 AUTH default secret SETNAME a\nGET k\n"),
        ("reset", "AUTH secret\nSELECT 1\nRESET\nGET k\nQUIT\n"),
        (
            "queries",
            "INFO all\nCONFIG GET [a-d]*\nCLIENT INFO\nTIME\n",
        ),
        ("command", "COMMAND\n"),
        ("transaction", "WATCH k\nMULTI\nINCRBY k 9\nECHO a\nEXEC\n"),
        ("expiry", "SET k v NX GET EX 10\nPEXPIREAT k -1 GT\n"),
        ("numbers", "SETRANGE k 536870911 v\nINCRBYFLOAT k 1.5e308\n"),
        ("hash", "HSET k a 1 b 2\nHSCAN k 0\nHRANDFIELD k -5\n"),
        ("scan", "SCAN 17 MATCH a[^b]?* COUNT 10 TYPE hash\n"),
        ("line_break_in_name", "*1\r\n$6\r\na\r\n+OK\r\n"),
        ("huge_array", "*2147483647\r\n$1\r\na\r\n"),
        ("huge_bulk", "*1\r\n$536870912\r\na"),
        ("nested", "*1\r\n*1\r\n$1\r\na\r\n"),
        ("http", "PUT / HTTP/1.1\r\nHost: a\r\n\r\nFLUSHALL\r\n"),
    ] {
        seeds.add("redis_requests", name, text);
    }
}
