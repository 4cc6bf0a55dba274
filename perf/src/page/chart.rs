//! One chart as an SVG picture.

use plotters::chart::ChartBuilder;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;
use plotters::style::full_palette::GREY_300;

use super::PageError;

const SIZE: (u32, u32) = (960, 420);
/// Colours that can be told apart on white, by most people.
const COLORS: [RGBColor; 12] = [
    RGBColor(31, 119, 180),
    RGBColor(214, 39, 40),
    RGBColor(44, 160, 44),
    RGBColor(255, 127, 14),
    RGBColor(148, 103, 189),
    RGBColor(140, 86, 75),
    RGBColor(227, 119, 194),
    RGBColor(127, 127, 127),
    RGBColor(23, 190, 207),
    RGBColor(188, 189, 34),
    RGBColor(0, 0, 0),
    RGBColor(0, 51, 153),
];

/// The scale of the x axis.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum XScale {
    /// From 0.
    Linear,
    /// Logarithmic, with 0 plotted at 1.
    Counts,
    /// Logarithmic in 1 / (1 - quantile): 2 is the median, 100 is p99.
    Percentiles,
}

/// The scale of the y axis.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum YScale {
    /// From 0.
    Linear,
    /// Over whole powers of ten.
    Logarithmic,
}

pub struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

pub struct Chart {
    pub title: String,
    pub x: String,
    pub y: String,
    pub x_scale: XScale,
    pub y_scale: YScale,
    pub lines: Vec<Line>,
}

impl Chart {
    /// Keeps at most `most` lines, evenly spaced.
    pub fn few(mut self, most: usize) -> Chart {
        let count = self.lines.len();
        if count > most {
            let mut index = 0;
            // Keep the last line of each of `most` equal parts.
            self.lines.retain(|_| {
                index += 1;
                (index - 1) * most / count != index * most / count
            });
        }
        self
    }

    /// The CSS colour and the name of each line.
    pub fn legend(&self) -> impl Iterator<Item = (String, &str)> {
        let css = |RGBColor(red, green, blue): RGBColor| format!("#{red:02x}{green:02x}{blue:02x}");
        self.lines.iter().enumerate().map(move |(index, line)| (css(color(index)), line.name.as_str()))
    }

    pub fn svg(&self) -> Result<String, PageError> {
        let mut svg = String::new();
        let points = || self.lines.iter().flat_map(|line| &line.points);
        let (left, right) = ends(points().map(|point| point.0));
        let (low, high) = ends(points().map(|point| point.1));
        let (from_none, powers) = (0.0..high * 1.05, power_below(low)..power_above(high));
        let (linear, logarithmic) = (0.0..right * 1.05, (left.max(1e-3)..right * 1.2).log_scale());
        {
            let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
            match (self.x_scale == XScale::Linear, self.y_scale) {
                (true, YScale::Linear) => self.draw(&area, linear, from_none),
                (true, YScale::Logarithmic) => self.draw(&area, linear, powers.log_scale()),
                (false, YScale::Linear) => self.draw(&area, logarithmic, from_none),
                (false, YScale::Logarithmic) => self.draw(&area, logarithmic, powers.log_scale()),
            }
            .map_err(|error| PageError::Drawing(error.to_string()))?;
        }
        Ok(svg)
    }

    fn draw<X, Y>(
        &self,
        area: &DrawingArea<SVGBackend<'_>, plotters::coord::Shift>,
        x: X,
        y: Y,
    ) -> Result<(), Box<dyn std::error::Error>>
    where
        X: AsRangedCoord<Value = f64>,
        X::CoordDescType: ValueFormatter<f64>,
        Y: AsRangedCoord<Value = f64>,
        Y::CoordDescType: ValueFormatter<f64>,
    {
        area.fill(&WHITE)?;
        let mut chart = ChartBuilder::on(area)
            .caption(&self.title, ("sans-serif", 20))
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(72)
            .build_cartesian_2d(x, y)?;
        let x_label = |value: &f64| match self.x_scale {
            XScale::Percentiles => percentile(*value),
            XScale::Counts if *value == 1.0 => "none".to_owned(),
            XScale::Counts | XScale::Linear => short(*value),
        };
        chart
            .configure_mesh()
            .x_desc(&self.x)
            .y_desc(&self.y)
            .x_label_formatter(&x_label)
            .y_label_formatter(&|value| short(*value))
            .light_line_style(TRANSPARENT)
            .bold_line_style(GREY_300)
            .draw()?;
        for (index, line) in self.lines.iter().enumerate() {
            let (stroke, fill) = (color(index).stroke_width(2), color(index).filled());
            chart.draw_series(LineSeries::new(line.points.iter().copied(), stroke))?;
            if self.x_scale != XScale::Percentiles {
                chart.draw_series(line.points.iter().map(|point| Circle::new(*point, 3, fill)))?;
            }
        }
        area.present()?;
        Ok(())
    }
}

fn color(index: usize) -> RGBColor {
    COLORS[index % COLORS.len()]
}

fn power_below(value: f64) -> f64 {
    10f64.powf(value.max(1e-3).log10().floor())
}

fn power_above(value: f64) -> f64 {
    10f64.powf((value.max(1e-3) * 1.001).log10().ceil())
}

/// Minimum and maximum; (1, 2) if there are no values.
fn ends(values: impl Iterator<Item = f64> + Clone) -> (f64, f64) {
    let least = values.clone().reduce(f64::min).unwrap_or(1.0);
    (least, values.reduce(f64::max).unwrap_or(2.0).max(least * 1.001).max(1e-3))
}

/// A number in few characters.
fn short(value: f64) -> String {
    match value.abs() {
        size if size >= 1e6 => format!("{} M", round(value / 1e6)),
        size if size >= 1e3 => format!("{} k", round(value / 1e3)),
        _ => round(value),
    }
}

fn round(value: f64) -> String {
    let text = format!("{value:.2}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The label of the percentile that one in `of` samples exceeds.
fn percentile(of: f64) -> String {
    let percent = format!("{:.4}", 100.0 - 100.0 / of.max(1.0));
    format!("{} %", percent.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chart(x_scale: XScale, lines: Vec<Line>) -> Chart {
        let text = |text: &str| text.to_owned();
        Chart { title: text("a < b"), x: text("x"), y: text("y"), x_scale, y_scale: YScale::Logarithmic, lines }
    }

    #[test]
    fn every_scale_renders_degenerate_points() {
        let points = [vec![], vec![(0.0, 0.0)], vec![(1.0, 5.0), (1.0, 5.0)], vec![(10.0, 1.0), (1e6, 1e7)]];
        let axes = [XScale::Linear, XScale::Counts, XScale::Percentiles];
        for (x_scale, y_scale) in
            axes.iter().flat_map(|x_scale| [(*x_scale, YScale::Linear), (*x_scale, YScale::Logarithmic)])
        {
            for points in &points {
                let line = Line { name: "a".to_owned(), points: points.clone() };
                let svg = Chart { y_scale, ..chart(x_scale, vec![line]) }.svg().unwrap();
                assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"), "{svg}");
                assert!(svg.contains("a &lt; b") && !svg.contains("a < b"), "{svg}");
                assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
            }
        }
    }

    #[test]
    fn excess_lines_are_thinned_evenly() {
        let lines = |count: usize| {
            (0..count).map(|number| Line { name: number.to_string(), points: Vec::new() }).collect::<Vec<_>>()
        };
        for (count, most) in [(0, 3), (3, 3), (4, 3), (100, 7)] {
            let few = chart(XScale::Linear, lines(count)).few(most).lines;
            assert_eq!(few.len(), count.min(most));
        }
        let names: Vec<String> = chart(XScale::Linear, lines(10)).few(2).lines.into_iter().map(|l| l.name).collect();
        assert_eq!(names, ["4", "9"]);
    }

    #[test]
    fn labels_are_short() {
        assert_eq!([0.0, 0.25, 20.0, 1500.0, 2e6].map(short), ["0", "0.25", "20", "1.5 k", "2 M"]);
        assert_eq!([1.0, 2.0, 10.0, 1000.0, 1e6].map(percentile), ["0 %", "50 %", "90 %", "99.9 %", "99.9999 %"]);
    }
}
