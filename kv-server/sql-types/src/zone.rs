//! Time zones: those of the IANA database, which is part of the binary, and fixed offsets.

use std::cell::RefCell;
use std::sync::Arc;

use crate::calendar::{self, CYCLE_DAYS, DAY_US, SECOND_US, UNIX_EPOCH_US};
use crate::code;
use crate::digits;
use crate::error::{Error, Result};
use crate::interval::Interval;
use crate::types::NO_MODIFIER;

const DAY_SECONDS: i64 = DAY_US / SECOND_US;
/// Offsets are shorter than a week.
const OFFSET_SECONDS_MAX: i64 = 7 * DAY_SECONDS - 1;
const KEPT_NAME_BYTES_MAX: usize = 64;

/// Abbreviations by their minutes east of UTC, with the most frequent first. The meanings are PostgreSQL's defaults.
#[rustfmt::skip]
const ABBREVIATIONS: &[(i32, &str)] = &[
    (0, "azost egst gmt uct ut utc wet z zulu"), (-600, "hst taht"), (-570, "mart"), (-540, "akst gamt"), (-480, "akdt pst"),
    (-420, "mst pdt"), (-360, "cst galt mdt"), (-300, "act cdt cot est pet"), (-240, "amt ast bot edt"), (-210, "nft nst"),
    (-180, "adt bra brt clst gft pmst pyst uyt wgt"), (-150, "ndt"), (-120, "brst fnt pmdt uyst wgst"), (-60, "azot egt fnst"),
    (60, "bst cet met mez wat wetdst"), (120, "bdst cest cetdst eet ist mest mesz metdst sast"), (180, "eat eest eetdst fet idt"),
    (210, "irt"), (240, "msd mut ret sct"), (270, "aft"), (300, "must mvt pkt tft tjt uzt"), (345, "npt"),
    (360, "almt bdt btt kgst pkst uzst xjt yekst"), (390, "mmt"), (420, "almst cxt ict wast"),
    (480, "awst bnt bort cct hkt myt pht wadt"), (525, "acwst"), (540, "awsst jayt jst kst pwt ulast wdt"), (570, "acst cast"),
    (600, "aest chut ddut kdt ligt mpt pgt trut yapt"), (630, "acdt acsst cadt lhst sadt"), (660, "aedt aesst pont vut"),
    (720, "fjt gilt mht nzst nzt tvt wakt wft"), (765, "chast"), (780, "fjst nzdt tot"), (825, "chadt"),
];

/// The abbreviations whose offsets have changed, by the zone that defines them.
#[rustfmt::skip]
const REGIONAL_ABBREVIATIONS: &[(&str, &str)] = &[
    ("America/Argentina/Buenos_Aires", "art arst"), ("America/Asuncion", "pyt"), ("America/Caracas", "vet"),
    ("America/Guyana", "gyt"), ("America/Santiago", "clt"), ("Antarctica/Davis", "davt"), ("Antarctica/Mawson", "mawt"),
    ("Asia/Anadyr", "anast anat"), ("Asia/Ashgabat", "tmt"), ("Asia/Baku", "azst azt"), ("Asia/Bishkek", "kgt"),
    ("Asia/Colombo", "lkt"), ("Asia/Irkutsk", "irkst irkt"), ("Asia/Kamchatka", "petst pett"), ("Asia/Krasnoyarsk", "krast krat"),
    ("Asia/Magadan", "magst magt"), ("Asia/Novosibirsk", "novst novt"), ("Asia/Omsk", "omsst omst"), ("Asia/Singapore", "sgt"),
    ("Asia/Tbilisi", "gest get"), ("Asia/Ulaanbaatar", "ulat"), ("Asia/Vladivostok", "vlast vlat"),
    ("Asia/Yakutsk", "yakst yakt"), ("Asia/Yekaterinburg", "yekt"), ("Asia/Yerevan", "amst"), ("Atlantic/Stanley", "fkst fkt"),
    ("Australia/Lord_Howe", "lhdt"), ("Europe/Moscow", "msk"), ("Europe/Volgograd", "volt"), ("Indian/Chagos", "iot"),
    ("Pacific/Easter", "easst east"), ("Pacific/Fakaofo", "tkt"), ("Pacific/Kiritimati", "lint"), ("Pacific/Kosrae", "kost"),
    ("Pacific/Niue", "nut"), ("Pacific/Rarotonga", "ckt"),
];

/// A time zone. A clone is cheap.
#[derive(Clone, Debug)]
pub struct TimeZone {
    name: Arc<str>,
    rules: Rules,
}

#[derive(Clone, Debug)]
enum Rules {
    /// Seconds east of UTC.
    Fixed(i32),
    Changing(jiff::tz::TimeZone),
    /// The offset that the name last had in a zone, even while that zone used another name.
    Abbreviation(jiff::tz::TimeZone),
}

impl TimeZone {
    /// Returns UTC.
    pub fn utc() -> Self {
        Self {
            name: "UTC".into(),
            rules: Rules::Fixed(0),
        }
    }

    /// Returns the zone with a constant offset, named in POSIX notation.
    pub fn fixed(seconds_east: i32) -> Self {
        let east = format_offset(seconds_east);
        let name = format!(
            "<{east}>{}{}",
            if seconds_east < 0 { '+' } else { '-' },
            &east[1..]
        );
        Self {
            name: name.into(),
            rules: Rules::Fixed(seconds_east),
        }
    }

    /// Parses a value of the setting `TimeZone`: a name, a POSIX zone, hours east of UTC, or
    /// `INTERVAL '...'`. Fails with 22023.
    pub fn parse(text: &str) -> Result<Self> {
        let lower = text.to_ascii_lowercase();
        let seconds = match lower.strip_prefix("interval") {
            Some(rest) => Interval::parse(rest.trim().trim_matches('\''), NO_MODIFIER)
                .ok()
                .filter(|interval| interval.months == 0 && interval.days == 0)
                .map(|interval| interval.micros / SECOND_US),
            None => {
                let hours = text.parse::<f64>().ok().filter(|hours| hours.is_finite());
                hours.map(|hours| (hours * 3600.0) as i64)
            }
        };
        let seconds = seconds.filter(|seconds| seconds.unsigned_abs() <= OFFSET_SECONDS_MAX as u64);
        let zone = seconds
            .map(|seconds| Self::fixed(seconds as i32))
            .or_else(|| Self::named(text));
        zone.ok_or_else(|| {
            let message = format!("invalid value for parameter \"TimeZone\": \"{text}\"");
            Error::new(code::INVALID_PARAMETER_VALUE, message)
        })
    }

    /// Finds the zone of `AT TIME ZONE`: an abbreviation, a name or a POSIX zone. Fails with 22023.
    pub(crate) fn lookup(text: &str) -> Result<Self> {
        thread_local! {
            /// A statement asks for the same zone in each row.
            static LAST: RefCell<Option<(String, TimeZone)>> = const { RefCell::new(None) };
        }
        LAST.with_borrow_mut(|last| match last {
            Some((known, zone)) if known == text => Ok(zone.clone()),
            _ => Self::search(text).inspect(|zone| {
                *last = (text.len() <= KEPT_NAME_BYTES_MAX).then(|| (text.to_owned(), zone.clone()))
            }),
        })
    }

    fn search(text: &str) -> Result<Self> {
        let lower = text.to_ascii_lowercase();
        let lists = |names: &str| names.split(' ').any(|name| name == lower);
        let known = ABBREVIATIONS.iter().find(|known| lists(known.1));
        let fixed = known.map(|(minutes, _)| Self {
            name: text.to_ascii_uppercase().into(),
            rules: Rules::Fixed(minutes * 60),
        });
        let regional = || {
            let region = REGIONAL_ABBREVIATIONS
                .iter()
                .find(|known| lists(known.1))?
                .0;
            let zone = jiff::tz::TimeZoneDatabase::bundled().get(region).ok()?;
            // The IANA database no longer uses the others, so they stand for their zones.
            let rules = if lower == "msk" {
                Rules::Abbreviation(zone)
            } else {
                Rules::Changing(zone)
            };
            Some(Self {
                name: text.to_ascii_uppercase().into(),
                rules,
            })
        };
        fixed
            .or_else(regional)
            .or_else(|| Self::named(text))
            .ok_or_else(|| {
                let message = format!("time zone \"{text}\" not recognized");
                Error::new(code::INVALID_PARAMETER_VALUE, message)
            })
    }

    fn named(text: &str) -> Option<Self> {
        let upper = text.to_ascii_uppercase();
        if upper == "UTC" {
            return Some(Self::utc());
        }
        if let Ok(zone) = jiff::tz::TimeZoneDatabase::bundled().get(text) {
            return Some(Self {
                name: zone.iana_name()?.into(),
                rules: Rules::Changing(zone),
            });
        }
        let rules = match posix_offset(&upper) {
            Some(seconds) => Rules::Fixed(seconds),
            None => {
                // Without rules, daylight saving time has those of the United States.
                let rules = if upper.contains(',') {
                    ""
                } else {
                    ",M3.2.0,M11.1.0"
                };
                Rules::Changing(jiff::tz::TimeZone::posix(&format!("{upper}{rules}")).ok()?)
            }
        };
        Some(Self {
            name: upper.into(),
            rules,
        })
    }

    /// Returns the zone from which an abbreviation takes its meaning, or this one.
    pub(crate) fn region(self) -> Self {
        match self.rules {
            Rules::Abbreviation(zone) => Self {
                name: self.name,
                rules: Rules::Changing(zone),
            },
            _ => self,
        }
    }

    /// Returns whether this is a named zone whose offset depends on the date.
    pub(crate) fn needs_date(&self) -> bool {
        matches!(&self.rules, Rules::Changing(zone)
            if zone.iana_name() == Some(self.name()) && zone.following(jiff::Timestamp::MIN).next().is_some())
    }

    /// Returns the name, as `SHOW TimeZone` reports it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the seconds east of UTC at an instant.
    pub(crate) fn offset_at(&self, utc: i64) -> i32 {
        self.offset_at_second(utc.div_euclid(SECOND_US))
    }

    fn offset_at_second(&self, second: i64) -> i32 {
        match &self.rules {
            Rules::Fixed(offset) => *offset,
            Rules::Changing(zone) => zone.to_offset(instant(second)).seconds(),
            Rules::Abbreviation(zone) => {
                let (at, earlier) = (instant(second), zone.preceding(instant(second + 1)));
                let found = earlier
                    .chain(zone.following(at))
                    .find(|change| change.abbreviation() == &*self.name);
                found
                    .map_or(zone.to_offset(at), |change| change.offset())
                    .seconds()
            }
        }
    }

    /// Returns the abbreviation at an instant, such as `CEST`.
    pub(crate) fn abbreviation_at(&self, utc: i64) -> String {
        match &self.rules {
            Rules::Fixed(_) | Rules::Abbreviation(_) => split_posix(&self.name).0.to_owned(),
            Rules::Changing(zone) => zone
                .to_offset_info(instant(utc.div_euclid(SECOND_US)))
                .abbreviation()
                .to_owned(),
        }
    }

    /// Converts an instant to local time. Infinities stay infinite.
    pub fn to_local(&self, utc: i64) -> Result<i64> {
        if calendar::is_infinite(utc) {
            return Ok(utc);
        }
        calendar::check_timestamp(i128::from(utc) + i128::from(self.offset_at(utc)) * 1_000_000)
    }

    /// Converts local time to an instant. Infinities stay infinite. A skipped time has the offset
    /// from before the transition, and a repeated time has the offset from after it.
    pub fn to_utc(&self, local: i64) -> Result<i64> {
        if calendar::is_infinite(local) {
            return Ok(local);
        }
        if let Rules::Fixed(offset) = self.rules {
            return calendar::check_timestamp(i128::from(local) - i128::from(offset) * 1_000_000);
        }
        let second = local.div_euclid(SECOND_US);
        let after = self.offset_at_second(second + DAY_SECONDS);
        let is_after = self.offset_at_second(second - i64::from(after)) == after;
        let offset = if let Rules::Abbreviation(_) = self.rules {
            self.offset_at(self.clone().region().to_utc(local)?)
        } else if is_after {
            after
        } else {
            self.offset_at_second(second - DAY_SECONDS)
        };
        calendar::check_timestamp(i128::from(local) - i128::from(offset) * 1_000_000)
    }
}

/// The name of each zone, and at an instant its abbreviation, its seconds east of UTC, and whether it has daylight saving time.
pub(crate) fn all_at(utc: i64) -> Result<Vec<(String, String, i32, bool)>> {
    let (database, mut all) = (jiff::tz::TimeZoneDatabase::bundled(), Vec::new());
    for name in database.available() {
        // A zone is parsed at its first use.
        crate::budget::allocate(4 << 10)?;
        let zone = database
            .get(name.as_str())
            .map_err(|error| Error::internal(error.to_string()))?;
        let info = zone.to_offset_info(instant(utc.div_euclid(SECOND_US)));
        all.push((
            name.as_str().to_owned(),
            info.abbreviation().to_owned(),
            info.offset().seconds(),
            info.dst().is_dst(),
        ));
    }
    Ok(all)
}

/// Converts seconds since 2000 for `jiff`, whose years end at 9999. Later times move back by whole
/// cycles of the calendar, and so keep their rules.
fn instant(second: i64) -> jiff::Timestamp {
    const CYCLE: i64 = CYCLE_DAYS * DAY_SECONDS;
    let second = if second > CYCLE {
        CYCLE + second % CYCLE
    } else {
        second.max(-5 * CYCLE)
    };
    jiff::Timestamp::from_second(second - UNIX_EPOCH_US / SECOND_US)
        .expect("the years from 0 to 2800 are in range")
}

/// Splits a POSIX zone, such as `UTC+3` or `<-03>+03`, after its abbreviation.
fn split_posix(text: &str) -> (&str, &str) {
    let quoted = text.strip_prefix('<').and_then(|rest| rest.split_once('>'));
    let letters = text.bytes().take_while(u8::is_ascii_alphabetic).count();
    quoted.unwrap_or_else(|| text.split_at(letters))
}

/// Returns the seconds east of a POSIX zone without daylight saving time. POSIX counts westwards.
fn posix_offset(text: &str) -> Option<i32> {
    let offset = split_posix(text).1;
    let mut parts = offset.strip_prefix(['+', '-']).unwrap_or(offset).split(':');
    let mut seconds = 0;
    for ((unit, max), part) in [(3600, 167), (60, 59), (1, 59)].into_iter().zip(&mut parts) {
        seconds += unit
            * calendar::parse_digits(part)
                .ok()
                .filter(|value| *value <= max)? as i32;
    }
    parts
        .next()
        .is_none()
        .then_some(if offset.starts_with('-') {
            seconds
        } else {
            -seconds
        })
}

/// Formats as `+HH`, with minutes and seconds only where needed.
pub(crate) fn format_offset(seconds_east: i32) -> String {
    digits::collect(&|out| write_offset(seconds_east, out))
}

pub(crate) fn write_offset(seconds_east: i32, out: &mut Vec<u8>) {
    out.push(if seconds_east < 0 { b'-' } else { b'+' });
    calendar::write_clock(u64::from(seconds_east.unsigned_abs()) * 1_000_000, out);
    while out.ends_with(b":00") {
        out.truncate(out.len() - 3);
    }
}
