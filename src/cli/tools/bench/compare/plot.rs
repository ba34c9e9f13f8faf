//! Draws line plots as SVG. The page adds titles and legends, so that they can wrap on a phone.

use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const SIZE: (u32, u32) = (460, 300);
/// Colours that remain distinct with the common kinds of colour blindness.
const COLOURS: [u32; 7] = [0x0072b2, 0xd55e00, 0x009e73, 0xcc79a7, 0xe69f00, 0x56b4e9, 0x444444];
/// No real measurement is larger, and an axis needs a finite range.
const VALUE_MAX: f64 = 1e15;

type Drawn<T> = Result<T, DrawingAreaErrorKind<std::io::Error>>;

#[derive(Clone)]
pub(super) struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

#[derive(Clone)]
pub(super) enum XAxis {
    /// A numeric axis that starts at zero.
    Linear,
    /// A name for each of the values 0, 1, 2 and so on.
    Names(Vec<String>),
}

#[derive(Clone)]
pub(super) enum YAxis {
    /// A rate with this unit, from zero.
    Rate(&'static str),
    /// Microseconds, on a logarithmic scale.
    Latency,
}

#[derive(Clone)]
pub(super) struct Plot {
    pub title: &'static str,
    pub x_title: &'static str,
    pub x_axis: XAxis,
    pub y_axis: YAxis,
    pub lines: Vec<Line>,
}

impl Line {
    /// Sorts the points, and leaves out those that cannot be drawn.
    pub(super) fn new(name: String, points: impl Iterator<Item = (f64, Option<f64>)>) -> Line {
        let mut points: Vec<_> = points.filter_map(|(x, y)| Some((x, y?))).collect();
        points.retain(|(x, y)| [x, y].into_iter().all(|value| (0.0..VALUE_MAX).contains(value)));
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        Line { name, points }
    }
}

/// The colour of the line with this index, as 0xRRGGBB.
pub(super) fn colour(index: usize) -> u32 {
    COLOURS[index % COLOURS.len()]
}

impl Plot {
    /// Divides the lines among several plots, so that no plot uses a colour twice.
    pub(super) fn split(mut self) -> Vec<Plot> {
        let lines = std::mem::take(&mut self.lines);
        let part = |lines: &[Line]| Plot { lines: lines.to_vec(), ..self.clone() };
        lines.chunks(COLOURS.len()).map(part).collect()
    }

    pub(super) fn points(&self) -> impl Iterator<Item = (f64, f64)> {
        self.lines.iter().flat_map(|line| line.points.iter().copied())
    }

    pub(super) fn to_svg(&self) -> Drawn<String> {
        let high = self.points().map(|(_, y)| y).fold(1.0, f64::max);
        let low = self.points().map(|(_, y)| y).fold(high, f64::min).max(1.0);
        let mut svg = String::new();
        match self.y_axis {
            YAxis::Rate(unit) => self.draw(&mut svg, 0.0..high * 1.1, unit, &abbreviate)?,
            YAxis::Latency => {
                // Whole decades, so that the axis always has labels.
                let decades = low.log10().floor()..high.log10().floor() + 1.0;
                let range = 10_f64.powf(decades.start)..10_f64.powf(decades.end) * 1.01;
                self.draw(&mut svg, range.log_scale(), "ms", &|us| abbreviate(&(us / 1e3)))?;
            }
        }
        Ok(svg)
    }

    fn draw<Y>(
        &self,
        svg: &mut String,
        y_range: Y,
        unit: &str,
        y_label: &dyn Fn(&f64) -> String,
    ) -> Drawn<()>
    where
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        let (x_range, x_ticks) = match &self.x_axis {
            XAxis::Linear => (0.0..self.points().map(|(x, _)| x).fold(1.0, f64::max) * 1.05, 7),
            XAxis::Names(names) => (-0.3..names.len() as f64 - 0.7, names.len() + 1),
        };
        let x_label = |x: &f64| match &self.x_axis {
            XAxis::Linear => abbreviate(x),
            XAxis::Names(_) if (x - x.round()).abs() > 0.01 => String::new(),
            XAxis::Names(names) => names.get(x.round() as usize).cloned().unwrap_or_default(),
        };
        let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let mut chart = ChartBuilder::on(&area)
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(64)
            .build_cartesian_2d(x_range, y_range)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh().light_line_style(BLACK.mix(0.04)).label_style(("sans-serif", 18));
        mesh.x_desc(self.x_title).x_labels(x_ticks).x_label_formatter(&x_label);
        mesh.y_desc(unit).y_labels(7).y_label_formatter(y_label).draw()?;
        for (index, line) in self.lines.iter().enumerate() {
            let [_, red, green, blue] = colour(index).to_be_bytes();
            let style = RGBColor(red, green, blue).filled().stroke_width(2);
            chart.draw_series(LineSeries::new(line.points.iter().copied(), style).point_size(3))?;
        }
        area.present()
    }
}

fn abbreviate(value: &f64) -> String {
    let (scaled, suffix) = match *value {
        1e6.. => (value / 1e6, "M"),
        1e3.. => (value / 1e3, "k"),
        _ => (*value, ""),
    };
    format!("{}{suffix}", (scaled * 1e3).round() / 1e3)
}
