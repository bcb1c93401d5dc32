//! Deploys a cluster by the commands of `docs/deploy.md`, so that the document stays true.

use anyhow::Result;

use super::Testbed;

const DOCUMENT: &str = include_str!("../../../../docs/deploy.md");
/// The exit status of `bftfs-node admin` if other administrators have to ask, too.
pub const WAITS: u8 = 3;

/// Commands of the document, and the hosts on which each reader enters them.
#[derive(Debug, PartialEq, Eq)]
struct Block<'a> {
    hosts: Vec<&'a str>,
    commands: &'a str,
}

/// The blocks that name hosts: ```` ```sh replica-0 replica-1 ````.
fn blocks(document: &str) -> Vec<Block<'_>> {
    let fenced = document.split("```").skip(1).step_by(2);
    let block = |text| {
        let (info, commands) = str::split_once(text, '\n')?;
        let hosts: Vec<&str> = info.strip_prefix("sh ")?.split_whitespace().collect();
        Some(Block { hosts, commands })
    };
    fenced.filter_map(block).collect()
}

/// Follows the document. A block may end with a command whose change waits for approvals.
pub(super) fn follow(testbed: &Testbed) -> Result<()> {
    for Block { hosts, commands } in blocks(DOCUMENT) {
        let commands = format!("trap 'exit $(($? == {WAITS} ? 0 : $?))' EXIT\n{commands}");
        hosts.iter().try_for_each(|host| testbed.shell(host, &commands).map(drop))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_that_name_hosts_are_commands_for_them() {
        let document = "a\n```sh a b\ntrue\nls\n```\n```sh\nfalse\n```\n```toml\nx\n```\n";
        let expected = Block { hosts: vec!["a", "b"], commands: "true\nls\n" };
        assert_eq!(blocks(document), [expected]);
    }
}
