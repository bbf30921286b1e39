//! The scripts of `weft completions`, in the shells for which the packages install them.

use std::process::Command;

use super::client_errors::text;
use crate::support::weft;

/// Calls the function that the script has registered, as Readline does.
const BASH: &str = r#"source _weft
read -ra COMP_WORDS <<< "$LINE"
COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
[[ $(complete -p weft) =~ -F\ ([^ ]+) ]]
"${BASH_REMATCH[1]}" weft "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
echo "${COMPREPLY[@]}""#;
const FISH: &str = "source _weft; complete --do-complete $LINE | cut -f 1";
/// Only the line editor completes, so this presses Tab in a terminal and saves the last word.
const ZSH: &str = r#"zmodload zsh/zpty
mkdir -p .zfunc; cp _weft .zfunc
zpty shell zsh -fi
zpty -w shell 'fpath=(~/.zfunc $fpath); autoload compinit; compinit -i -D'
zpty -w shell 'weft() { echo $@[-1] > word; }'
zpty -w shell "$LINE"$'\t; exit'
zpty -r shell > /dev/null
cat word"#;

#[test]
#[ignore = "needs fish and zsh"]
fn shells_complete_commands_flags_and_values() {
    for (shell, script) in [("bash", BASH), ("fish", FISH), ("zsh", ZSH)] {
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("_weft"), weft(&["completions", shell]).stdout).unwrap();
        for (line, expected) in [
            ("weft inval", "invalidate"),
            ("weft keys ne", "new"),
            ("weft invalidate --only-z", "--only-zone"),
            ("weft agent --http-token-f", "--http-token-file"),
            ("weft status --output js", "json"),
        ] {
            let mut command = Command::new(shell);
            command.args(["-c", script]).current_dir(&home).env("HOME", home.path());
            let output = command.env("LINE", line).output().unwrap();
            // zsh appends `=` to a flag that takes a value.
            let word = text(&output.stdout).trim_end_matches(['\n', '=']).to_owned();
            assert_eq!(word, expected, "{shell}: {line}: {output:?}");
        }
    }
}
