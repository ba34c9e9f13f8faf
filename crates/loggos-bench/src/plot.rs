//! Draws line plots as SVG, either embedded in an HTML page or as standalone files.

use std::ops::Range;

use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const PAGE_SIZE: (u32, u32) = (460, 300);
const FILE_SIZE: (u32, u32) = (900, 480);
/// The width in pixels of the legend that a standalone SVG has to the right of its axes.
const LEGEND_WIDTH: u32 = 230;
const FONT: (&str, u32) = ("sans-serif", 18);
/// Colours that remain distinct with the common kinds of colour blindness.
const COLOURS: [u32; 7] = [0x0072b2, 0xd55e00, 0x009e73, 0xcc79a7, 0xe69f00, 0x56b4e9, 0x444444];
/// Larger values are not plotted: they cannot be real measurements, and would make an axis
/// infinite.
const VALUE_MAX: f64 = 1e15;

type Drawn<T> = Result<T, DrawingAreaErrorKind<std::io::Error>>;

type Label<'a> = &'a dyn Fn(&f64) -> String;

/// One series of a plot.
#[derive(Clone)]
pub struct Line {
    /// The series' name in the legend.
    pub name: String,
    /// The points, in the order in which they are joined.
    pub points: Vec<(f64, f64)>,
}

/// The scale of the horizontal axis.
#[derive(Clone)]
pub enum XAxis {
    /// A numeric axis that starts at zero.
    Linear,
    /// A logarithmic axis that starts and ends at powers of ten.
    Logarithmic,
    /// A categorical axis, with one label for each of the x values 0, 1, 2 and so on.
    Names(Vec<String>),
}

/// The scale of the vertical axis.
#[derive(Clone)]
pub enum YAxis {
    /// A rate in the given unit, on a linear scale that starts at zero.
    Rate(&'static str),
    /// Latencies on a logarithmic scale. Values are given in microseconds and labelled in
    /// milliseconds.
    Latency,
    /// A quantity with this unit, on a logarithmic scale.
    Logarithmic(&'static str),
}

/// Several lines on common axes.
#[derive(Clone)]
pub struct Plot {
    /// The caption above the plot.
    pub title: String,
    /// The quantity on the horizontal axis.
    pub x_title: &'static str,
    /// The scale of the horizontal axis.
    pub x_axis: XAxis,
    /// The scale and the unit of the vertical axis.
    pub y_axis: YAxis,
    /// The series to draw. Points that the axes cannot show are left out.
    pub lines: Vec<Line>,
}

impl Line {
    /// Creates a series. Drops the points that have no y value, and sorts the rest by x.
    pub fn new(name: String, points: impl Iterator<Item = (f64, Option<f64>)>) -> Line {
        let mut points: Vec<_> = points.filter_map(|(x, y)| Some((x, y?))).collect();
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        Line { name, points }
    }
}

/// The colour of the line with this index, as 0xRRGGBB. Indexes beyond the palette reuse its
/// colours at half brightness.
fn colour(index: usize) -> u32 {
    let plain = COLOURS[index % COLOURS.len()];
    if index < COLOURS.len() { plain } else { (plain >> 1) & 0x7f7f7f }
}

impl Plot {
    /// Divides the lines among several plots, so that no plot uses a colour twice.
    pub fn split(mut self) -> Vec<Plot> {
        let lines = std::mem::take(&mut self.lines);
        let part = |lines: &[Line]| Plot { lines: lines.to_vec(), ..self.clone() };
        lines.chunks(COLOURS.len()).map(part).collect()
    }

    /// Whether there is no point to draw.
    pub fn is_empty(&self) -> bool {
        self.points().next().is_none()
    }

    /// Renders the plot as a `figure` element. The caption and legend are HTML, so that they can
    /// wrap on narrow screens.
    pub fn to_html(&self) -> String {
        let (title, svg) = (escape(&self.title), self.render(false));
        let mut html = format!("<figure><figcaption>{title}</figcaption>{svg}<ul>");
        for (index, line) in self.visible_lines() {
            html += &format!(
                "<li style=\"--line: #{:06x}\">{}</li>",
                colour(index),
                escape(&line.name)
            );
        }
        html + "</ul></figure>\n"
    }

    /// Renders the plot as a standalone SVG document, including the caption and legend.
    pub fn to_svg(&self) -> String {
        self.render(true)
    }

    fn points_of(&self, line: &Line) -> impl Iterator<Item = (f64, f64)> {
        let range = |is_logarithmic| if is_logarithmic { 1.0 / VALUE_MAX } else { 0.0 }..VALUE_MAX;
        let x_range = range(matches!(self.x_axis, XAxis::Logarithmic));
        let y_range = range(!matches!(self.y_axis, YAxis::Rate(_)));
        line.points.iter().copied().filter(move |(x, y)| x_range.contains(x) && y_range.contains(y))
    }

    fn points(&self) -> impl Iterator<Item = (f64, f64)> {
        self.lines.iter().flat_map(|line| self.points_of(line))
    }

    fn visible_lines(&self) -> impl Iterator<Item = (usize, &Line)> {
        self.lines.iter().enumerate().filter(|(_, line)| self.points_of(line).next().is_some())
    }

    fn render(&self, is_file: bool) -> String {
        let values = self.points().map(|(_, y)| y);
        let drawn = match self.y_axis {
            YAxis::Rate(unit) => {
                self.draw(is_file, 0.0..values.fold(1.0, f64::max) * 1.1, unit, &abbreviate)
            }
            YAxis::Latency => self.draw(is_file, decades(values).log_scale(), "ms", &|us| {
                (us.round() / 1e3).to_string()
            }),
            YAxis::Logarithmic(unit) => {
                self.draw(is_file, decades(values).log_scale(), unit, &abbreviate)
            }
        };
        drawn.expect("drawing into a string cannot fail")
    }

    /// Converts a value to its horizontal coordinate. Logarithmic scales are applied here.
    fn x_position(&self, x: f64) -> f64 {
        if matches!(self.x_axis, XAxis::Logarithmic) { x.log10() } else { x }
    }

    fn x_range_and_ticks(&self) -> (Range<f64>, usize) {
        let values = self.points().map(|(x, _)| x);
        match &self.x_axis {
            XAxis::Linear => (0.0..values.fold(1.0, f64::max) * 1.05, 7),
            XAxis::Logarithmic => {
                let Range { start, end } = decades(values);
                (start.log10()..end.log10(), (end / start).log10() as usize + 2)
            }
            XAxis::Names(names) => (-0.3..names.len() as f64 - 0.7, names.len() + 1),
        }
    }

    fn x_label(&self, position: f64) -> String {
        let whole = position.round();
        match &self.x_axis {
            XAxis::Linear => abbreviate(&position),
            _ if (position - whole).abs() > 0.01 => String::new(),
            XAxis::Logarithmic => abbreviate(&10_f64.powf(whole)),
            XAxis::Names(names) => names.get(whole as usize).cloned().unwrap_or_default(),
        }
    }

    fn draw<Y>(&self, is_file: bool, y_range: Y, unit: &str, y_label: Label<'_>) -> Drawn<String>
    where
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        let mut svg = String::new();
        let size = if is_file { FILE_SIZE } else { PAGE_SIZE };
        let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        area.fill(&WHITE)?;
        let mut builder = ChartBuilder::on(&area);
        builder.margin(12).x_label_area_size(44).y_label_area_size(64);
        if is_file {
            builder.caption(&self.title, FONT).margin_right(LEGEND_WIDTH);
        }
        let (x_range, x_ticks) = self.x_range_and_ticks();
        let mut chart = builder.build_cartesian_2d(x_range, y_range)?;
        let x_label = |position: &f64| self.x_label(*position);
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh().light_line_style(BLACK.mix(0.04)).label_style(FONT);
        mesh.x_desc(self.x_title).x_labels(x_ticks).x_label_formatter(&x_label);
        mesh.y_desc(unit).y_labels(7).y_label_formatter(y_label).draw()?;
        for (row, (index, line)) in (2..).zip(self.visible_lines()) {
            let [_, red, green, blue] = colour(index).to_be_bytes();
            let style = RGBColor(red, green, blue).filled().stroke_width(2);
            let points = self.points_of(line).map(|(x, y)| (self.x_position(x), y));
            // Omit the point markers on a dense line, where they would hide its shape.
            let dot = if line.points.len() > 40 { 0 } else { 3 };
            chart.draw_series(LineSeries::new(points, style).point_size(dot))?;
            if is_file {
                let (x, y) = ((size.0 - LEGEND_WIDTH) as i32 + 24, row * 24);
                area.draw(&Circle::new((x, y + 5), 5, style))?;
                area.draw(&Text::new(line.name.as_str(), (x + 12, y), FONT))?;
            }
        }
        area.present()?;
        drop(chart);
        drop(area);
        Ok(svg)
    }
}

/// The range between the powers of ten that enclose the values, so that the axis always has labels.
fn decades(values: impl Iterator<Item = f64>) -> Range<f64> {
    let exponents = Vec::from_iter(values.map(|value| value.log10().floor() as i32));
    let (low, high) = exponents.iter().min().zip(exponents.iter().max()).unwrap_or((&0, &0));
    10_f64.powi(*low)..10_f64.powi(high + 1) * 1.01
}

fn abbreviate(value: &f64) -> String {
    let (scaled, suffix) = match *value {
        1e6.. => (value / 1e6, "M"),
        1e3.. => (value / 1e3, "k"),
        _ => (*value, ""),
    };
    format!("{}{suffix}", (scaled * 1e3).round() / 1e3)
}

/// Escapes text for use as HTML element content. Quotes are not escaped, so the result must not be
/// used in an attribute.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_points_are_left_out_and_names_stay_text() {
        let plot = |points: &[(f64, f64)]| Plot {
            title: "<title>".to_owned(),
            x_title: "bytes",
            x_axis: XAxis::Logarithmic,
            y_axis: YAxis::Latency,
            lines: vec![Line { name: "<name>".to_owned(), points: points.to_vec() }],
        };
        assert!(plot(&[(0.0, 1.0), (1.0, 0.0), (1.0, f64::NAN), (1e300, 1.0)]).is_empty());
        let drawn = plot(&[(0.0, 1.0), (64.0, 5.0), (4096.0, 70.0)]);
        for text in [drawn.to_svg(), drawn.to_html()] {
            for part in ["&lt;title&gt;", "&lt;name&gt;", "\n1k\n", "\n10k\n"] {
                assert!(text.contains(part), "{part} is missing from {text}");
            }
        }
    }
}
