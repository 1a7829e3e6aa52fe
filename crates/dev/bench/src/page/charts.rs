//! SVG charts. The background is transparent, and every color has enough contrast on both white and near-black.

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::tables::{GROWTH_COLUMNS, verdict};
use crate::format::integer;
use crate::results::{Growth, Measure, Resource, Soak};

const WIDTH: i32 = 880;
const TEXT: RGBColor = RGBColor(0x76, 0x7e, 0x88);
const TEAL: RGBColor = RGBColor(0x12, 0x96, 0x8a);
const ORANGE: RGBColor = RGBColor(0xd9, 0x73, 0x1a);
const LINE_COLORS: [RGBColor; 4] = [TEAL, ORANGE, RGBColor(0x8b, 0x6c, 0xe0), RGBColor(0xd6, 0x4d, 0x8a)];

/// The layout of bar charts, in pixels.
const ROW_HEIGHT: i32 = 24;
const NAMES_WIDTH: i32 = 420;
const VERDICT_WIDTH: i32 = 110;
/// The height of one line chart, in pixels.
const PANEL_HEIGHT: i32 = 220;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Draws a bar for each measure that has a peer, on a logarithmic scale. Returns `None` if there are none.
pub fn ratios(measures: &[&Measure]) -> Result<Option<String>> {
    let bars: Vec<_> = measures.iter().filter_map(|measure| Bar::new(measure)).collect();
    if bars.is_empty() {
        return Ok(None);
    }
    let extent = |sign: f64| bars.iter().map(|bar| sign * bar.length).fold(0.0, f64::max);
    let scale = f64::from(WIDTH - NAMES_WIDTH - VERDICT_WIDTH) / (extent(-1.0) + extent(1.0)).max(1.0);
    let parity = NAMES_WIDTH + (extent(-1.0) * scale) as i32;
    let height = ROW_HEIGHT * (bars.len() as i32 + 1) + 8;
    let svg = draw(height, |area| {
        let title = "Coracle relative to each peer (logarithmic scale)";
        area.draw_text(title, &text(HPos::Center), (WIDTH / 2, ROW_HEIGHT / 2))?;
        for (row, Bar { label, length, color, verdict }) in (1..).zip(&bars) {
            let y = row * ROW_HEIGHT + ROW_HEIGHT / 2;
            let end = parity + (length * scale) as i32;
            area.draw_text(label, &text(HPos::Right), (NAMES_WIDTH - 10, y))?;
            area.draw(&Rectangle::new([(parity.min(end), y - 8), (parity.max(end), y + 8)], color.filled()))?;
            area.draw_text(verdict, &text(HPos::Left), (parity.max(end) + 8, y))?;
        }
        Ok(area.draw(&PathElement::new([(parity, ROW_HEIGHT), (parity, height - 8)], TEXT))?)
    });
    svg.map(Some)
}

pub fn growth(runs: &[Growth]) -> Result<String> {
    let panels = GROWTH_COLUMNS.map(|column| {
        let points =
            |run: &Growth| run.steps.iter().map(|step| (step.pods as f64, (column.value)(step))).collect();
        Panel {
            title: column.label,
            lines: runs.iter().map(|run| (run.store.as_str(), points(run))).collect(),
        }
    });
    lines(&panels, "Pods")
}

pub fn soak(soak: &Soak) -> Result<String> {
    let panels = Resource::ALL.map(|resource| {
        let series = soak.series.iter().filter(|series| series.resource == resource);
        let lines = series.map(|series| (series.process.as_str(), series.samples.clone())).collect();
        Panel { title: resource.label(), lines }
    });
    lines(&panels, "Minutes")
}

struct Bar {
    label: String,
    /// The logarithm of Coracle's advantage, which is negative for a loss.
    length: f64,
    color: RGBColor,
    verdict: String,
}

impl Bar {
    fn new(measure: &Measure) -> Option<Self> {
        let length = measure.advantage()?.ln();
        let color = match length {
            _ if measure.ranges_overlap() => TEXT,
            0.0.. => TEAL,
            _ => ORANGE,
        };
        let label = format!("{} (vs. {})", measure.name, measure.peer.as_ref()?.name);
        Some(Self { label, length, color, verdict: verdict(measure)? })
    }
}

struct Panel<'a> {
    title: &'a str,
    lines: Vec<(&'a str, Vec<(f64, f64)>)>,
}

/// Draws line charts in two columns, followed by their common legend.
fn lines(panels: &[Panel<'_>], x_label: &str) -> Result<String> {
    let mut names: Vec<_> = panels.iter().flat_map(|panel| &panel.lines).map(|(name, _)| *name).collect();
    names.sort_unstable();
    names.dedup();
    let colors: Vec<_> = names.into_iter().zip(LINE_COLORS.into_iter().cycle()).collect();
    let rows = panels.len() / 2 + 1;
    draw(PANEL_HEIGHT * rows as i32, |area| {
        let cells = area.split_evenly((rows, 2));
        for (panel, cell) in panels.iter().zip(&cells) {
            draw_panel(cell, panel, x_label, &colors)?;
        }
        for (row, (name, color)) in (2..).zip(&colors) {
            let legend = &cells[panels.len()];
            let y = row * ROW_HEIGHT;
            legend.draw(&PathElement::new([(70, y), (100, y)], color.stroke_width(3)))?;
            legend.draw_text(name, &text(HPos::Left), (110, y))?;
        }
        Ok(())
    })
}

fn draw_panel(area: &Area<'_>, panel: &Panel<'_>, x_label: &str, colors: &[(&str, RGBColor)]) -> Result<()> {
    let points = panel.lines.iter().flat_map(|(_, points)| points);
    let (x_max, y_max) = points.fold((1.0, 1.0), |(x_max, y_max), (x, y)| (x.max(x_max), y.max(y_max)));
    let mut chart = ChartBuilder::on(area)
        .caption(panel.title, font(17))
        .margin(8)
        .margin_right(28)
        .x_label_area_size(38)
        .y_label_area_size(54)
        .build_cartesian_2d(0.0..x_max, 0.0..y_max * 1.1)?;
    let tick =
        |value: &f64| if value.fract() == 0.0 { integer(*value as usize) } else { format!("{value:.1}") };
    chart
        .configure_mesh()
        .max_light_lines(0)
        .bold_line_style(TEXT.mix(0.2))
        .axis_style(TEXT)
        .label_style(font(15))
        .x_labels(6)
        .y_labels(6)
        .x_label_formatter(&tick)
        .y_label_formatter(&tick)
        .x_desc(x_label)
        .draw()?;
    for (name, color) in colors {
        for (_, points) in panel.lines.iter().filter(|(line, _)| line == name) {
            chart.draw_series(LineSeries::new(points.iter().copied(), color.stroke_width(2)))?;
        }
    }
    Ok(())
}

fn draw(height: i32, contents: impl FnOnce(&Area<'_>) -> Result<()>) -> Result<String> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, (WIDTH as u32, height as u32)).into_drawing_area();
        contents(&area)?;
        area.present()?;
    }
    Ok(svg)
}

fn font(size: u32) -> TextStyle<'static> {
    ("sans-serif", size).into_font().color(&TEXT)
}

fn text(anchor: HPos) -> TextStyle<'static> {
    font(15).pos(Pos::new(anchor, VPos::Center))
}
