//! The lines with which a project turns debugging on in its code, where no variable can turn it off.

use crate::{error::GenerateError, source::Source};

/// A line that many starters ship with.
struct Switch {
    /// The files that may have it, separated by spaces.
    files: &'static str,
    /// A part of the line, without spaces and with single quotes.
    code: &'static str,
    /// A line that is indented by more characters is in a condition, or among the options of something else.
    indent_max: usize,
    /// Whether the pages of errors show the app's code or variables, and not only a message.
    shows_secrets: bool,
}

const SWITCHES: [Switch; 5] = [
    Switch {
        files: "web/index.php public/index.php index.php",
        code: "define('YII_DEBUG',true)",
        indent_max: 0,
        shows_secrets: true,
    },
    // Kirby
    Switch { files: "site/config/config.php", code: "'debug'=>true", indent_max: 4, shows_secrets: true },
    Switch { files: "wp-config.php", code: "define('WP_DEBUG',true)", indent_max: 0, shows_secrets: false },
    // Slim
    Switch {
        files: "app/settings.php src/settings.php",
        code: "'displayErrorDetails'=>true",
        indent_max: usize::MAX,
        shows_secrets: false,
    },
    Switch {
        files: "public/index.php index.php",
        code: "->addErrorMiddleware(true",
        indent_max: 0,
        shows_secrets: false,
    },
];

/// Refuses a project whose errors would show its code and variables to visitors, and notes one that shows their messages.
pub(super) fn check(source: &Source<'_>, notes: &mut Vec<String>) -> Result<(), GenerateError> {
    for switch in &SWITCHES {
        for file in source.existing_paths(switch.files) {
            let Some(line) = switch.line_in(&source.text(file)?) else { continue };
            if switch.shows_secrets {
                return Err(GenerateError::DebuggingInCode { file, line });
            }
            notes.push(format!(
                "line {line} of {file} shows the details of errors to visitors; set it to false"
            ));
        }
    }
    Ok(())
}

impl Switch {
    /// The number of the first line that turns debugging on, counted from 1.
    fn line_in(&self, text: &str) -> Option<usize> {
        for (index, line) in text.lines().enumerate() {
            let indent = line.len() - line.trim_start().len();
            let code: String = line.replace('"', "'").split_whitespace().collect();
            let Some((before, _)) = code.split_once(self.code) else { continue };

            let is_comment =
                before.starts_with('*') || ["//", "/*", "#"].iter().any(|it| before.contains(it));
            let is_conditional = before.contains("if(");
            if indent <= self.indent_max && !is_comment && !is_conditional {
                return Some(index + 1);
            }
        }
        None
    }
}
