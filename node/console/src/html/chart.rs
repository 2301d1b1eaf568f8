//! Charts of numbers, and the slider through the past of a session.

use askama::Template;

use super::text::Text;

/// Size of the drawing. The style sheet stretches it.
const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 100.0;

/// A line through some points.
#[derive(Debug, Template)]
#[template(path = "chart.html")]
pub(crate) struct Chart {
    title: String,
    /// The coordinates of the line.
    points: String,
    last: String,
    low: String,
    high: String,
    /// What the left and the right end stand for.
    ends: [Text; 2],
}

impl Chart {
    /// The points must be sorted, and finite. `format` shows a value with its unit. The axis begins at `low` if that is
    /// given.
    pub fn new(
        low: Option<f64>,
        title: &str,
        points: &[(f64, f64)],
        format: &dyn Fn(f64) -> String,
        ends: [Text; 2],
    ) -> Self {
        let values = || points.iter().map(|(_, value)| *value);
        let low = low.or_else(|| values().reduce(f64::min)).unwrap_or(0.0);
        let high = values().fold(low, f64::max);
        let (first, last) = (points.first().copied(), points.last().copied());
        let ((left, _), (right, last)) = (first.unwrap_or_default(), last.unwrap_or_default());
        // Halves cannot overflow.
        let share = |value: f64, low: f64, high: f64| match high > low {
            true => (value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0),
            false => 0.0,
        };
        let place = |(x, y): (f64, f64)| {
            let (x, y) = (
                WIDTH * share(x, left, right),
                HEIGHT * (1.0 - share(y, low, high)),
            );
            (x.round() as i64, y.round() as i64)
        };
        let mut places: Vec<_> = points.iter().copied().map(place).collect();
        if let [(_, y)] = places[..] {
            places.push((WIDTH as i64, y));
        }
        // Points within a flat stretch change nothing.
        let height = |index: usize| places.get(index).map(|(_, y)| y);
        let is_needed = |index: &usize| {
            height(index.wrapping_sub(1)) != height(*index) || height(index + 1) != height(*index)
        };
        let needed = (0..places.len())
            .filter(is_needed)
            .map(|index| places[index]);
        let points: Vec<_> = needed.map(|(x, y)| format!("{x},{y}")).collect();
        Self {
            title: title.to_owned(),
            points: points.join(" "),
            last: format(last),
            low: format(low),
            high: format(high),
            ends,
        }
    }
}

/// A slider over the positions of a session's events.
#[derive(Debug, Default, Template)]
#[template(path = "timeline.html")]
pub(crate) struct Timeline {
    /// The other fields of the page's address.
    pub fields: Vec<(&'static str, String)>,
    pub first: u64,
    pub last: u64,
    pub position: u64,
    /// The positions that get a mark.
    pub changes: Vec<u64>,
}

impl Timeline {
    /// The marks, as a path in a drawing that is 1,000 wide.
    fn marks(&self) -> String {
        let length = self.last.saturating_sub(self.first).max(1);
        let place = |position: &u64| position.saturating_sub(self.first) * 1_000 / length;
        let mut places: Vec<_> = self.changes.iter().map(place).collect();
        places.dedup();
        places.iter().map(|place| format!("M{place} 0v8")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_finite_values_fit_into_the_drawing() {
        for (values, expected) in [
            (&[5.0][..], "0,100 720,100"),
            (&[1.0, 1.0, 1.0, 3.0, 2.0], "0,100 360,100 540,0 720,50"),
            (&[f64::MIN, f64::MAX], "0,100 720,0"),
        ] {
            let points: Vec<_> = (0..).map(f64::from).zip(values.iter().copied()).collect();
            let chart = Chart::new(None, "", &points, &|_| String::new(), Default::default());
            assert_eq!(chart.points, expected);
        }
    }
}
