//! Finds the expressions that other schedulers read differently.

const WEEKDAYS: [&str; 8] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];

/// Returns the problem and the fix for each such form in a valid expression.
pub(super) fn ambiguities(expression: &str) -> Vec<(String, String)> {
    let fields: Vec<_> = expression.split_whitespace().collect();
    let [.., day, _, weekday] = fields[..] else { return Vec::new() };
    // Five fields without `?` are the cron of Unix, which has our numbers.
    let may_be_quartz = fields.len() == 6 || expression.contains('?');
    both_days(day, weekday).into_iter().chain(numbered(weekday).filter(|_| may_be_quartz)).collect()
}

fn both_days(day: &str, weekday: &str) -> Option<(String, String)> {
    let is_any = |field: &str| matches!(field.split(',').next(), Some("*" | "?"));
    if is_any(day) || is_any(weekday) || weekday.starts_with('+') {
        return None;
    }
    let named = with_names(weekday, 0).unwrap_or_else(|| weekday.to_owned());
    let week = ["1-7", "8-14", "15-21", "22-28"].iter().position(|days| *days == day);
    let spelling = match week {
        Some(week) if WEEKDAYS.contains(&&*named.to_uppercase()) => {
            format!("`*` as the day and `{named}#{}` as the weekday", week + 1)
        }
        _ => format!("`+{named}` as the weekday"),
    };
    let problem = format!(
        "the schedule fires on the days {day}, and also on each {named}. Spring and tokio-cron-scheduler fire only if both match"
    );
    Some((problem, format!("for that, write {spelling}. If you mean either, declare two schedules")))
}

fn numbered(weekday: &str) -> Option<(String, String)> {
    let ours = with_names(weekday, 0).filter(|named| named != weekday && weekday != "1-7")?;
    // Quartz has no weekday 0.
    let quartz = with_names(weekday, 1)?;
    let problem = format!(
        "the weekday {weekday} means `{ours}` here, where Sunday is 0, but `{quartz}` in Quartz, where Sunday is 1"
    );
    Some((problem, "write the one that you mean".to_owned()))
}

/// Replaces the numbers of weekdays by their names, given the number of Sunday. Returns `None` if a number has no name.
fn with_names(field: &str, sunday: usize) -> Option<String> {
    let mut named = String::new();
    // A number after `/` or `#` is a step, or a week of the month.
    let mut is_weekday = true;
    for character in field.chars() {
        match character.to_digit(10) {
            Some(number) if is_weekday => {
                named.push_str(WEEKDAYS.get((number as usize).checked_sub(sunday)?)?);
            }
            _ => named.push(character),
        }
        is_weekday = character == ',' || (is_weekday && !matches!(character, '/' | '#'));
    }
    Some(named)
}

#[cfg(test)]
mod tests {
    use super::{super::timetable::CronTimetable, *};

    #[test]
    fn a_warning_names_spellings_that_are_valid_and_get_no_warning() {
        for (expression, spelling, rewritten) in [
            ("0 0 9 1-7 * MON", "`MON#1`", "0 0 9 * * MON#1"),
            ("0 9 15-21 * 5", "`FRI#3`", "0 9 * * FRI#3"),
            ("0 9 13 * FRI", "`+FRI`", "0 9 13 * +FRI"),
            ("0 0 9 ? * 2-6", "`MON-FRI` in Quartz", "0 0 9 ? * MON-FRI"),
            ("0 0 9 ? * 2-6", "`TUE-SAT` here", "0 0 9 ? * TUE-SAT"),
            ("0 0 9 * * 5-7", "`FRI-SUN` here", "0 0 9 * * FRI-SUN"),
            ("0 0 9 ? * 6#3", "`FRI#3` in Quartz", "0 0 9 ? * FRI#3"),
            ("0 0 9 ? * 6L", "`FRIL` in Quartz", "0 0 9 ? * FRIL"),
            ("0 9 ? * 1,2-6/2", "`SUN,MON-FRI/2` in Quartz", "0 9 ? * SUN,MON-FRI/2"),
        ] {
            let found = ambiguities(expression);
            assert!(found.len() == 1 && format!("{found:?}").contains(spelling), "{expression}: {found:?}");
            assert_eq!(CronTimetable::parse(rewritten, "UTC").err(), None);
            assert_eq!(ambiguities(rewritten), [], "{rewritten}");
        }
        for plain in ["0 9 * * 1-5", "0 0 9 * * 0", "0 0 9 1 * ?", "0 0 9 * * */2", "@weekly", "0/5 * * * *"]
        {
            assert_eq!(ambiguities(plain), [], "{plain}");
        }
    }
}
