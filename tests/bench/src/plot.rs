//! Draws charts as SVG.

use std::error::Error;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::chart::Chart;
use crate::table::thousands;

const COLOURS: [RGBColor; 2] = [RGBColor(0x1f, 0x6f, 0xb5), RGBColor(0xd9, 0x5f, 0x02)];
const LABEL_FONT: (&str, u32) = ("sans-serif", 15);
const PAGE_WIDTH: u32 = 900;
const ROW_HEIGHT: u32 = 280;

/// Writes an SVG file with up to two charts in each row.
pub(crate) fn draw(charts: &[Chart], file: &Path) -> Result<(), Box<dyn Error>> {
    let columns = charts.len().min(2);
    let rows = charts.len().div_ceil(columns);
    let size = (PAGE_WIDTH, ROW_HEIGHT * rows as u32);
    let page = SVGBackend::new(file, size).into_drawing_area();
    page.fill(&WHITE)?;
    for (area, chart) in page.split_evenly((rows, columns)).iter().zip(charts) {
        draw_chart(chart, area)?;
    }
    Ok(page.present()?)
}

fn draw_chart(
    chart: &Chart,
    area: &DrawingArea<SVGBackend<'_>, Shift>,
) -> Result<(), Box<dyn Error>> {
    let all_points = || chart.lines.iter().flat_map(|line| &line.points);
    // Each measured number gets a label.
    let numbers = Vec::from_iter(chart.lines[0].points.iter().map(|(number, _)| *number));
    let (first, last) = (numbers[0], numbers[numbers.len() - 1]);
    let x_axis = (first..last).log_scale().with_key_points(numbers);
    let highest = all_points().map(|(_, value)| *value).fold(0.0, f64::max);
    let has_legend = chart.lines.len() > 1;
    let headroom = if has_legend { 1.6 } else { 1.15 };
    let mut plot = ChartBuilder::on(area)
        .caption(&chart.title, ("sans-serif", 20))
        .margin(12)
        .margin_right(40)
        .x_label_area_size(44)
        .y_label_area_size(50)
        .build_cartesian_2d(x_axis, 0.0..highest * headroom)?;
    plot.configure_mesh()
        .max_light_lines(0)
        .label_style(LABEL_FONT)
        .x_desc(format!("{} (logarithmic scale)", chart.things))
        .x_label_formatter(&|number| thousands(*number))
        .y_desc(chart.unit)
        .y_labels(5)
        .y_label_formatter(&|value| format!("{}", *value as f32))
        .draw()?;
    for (line, colour) in chart.lines.iter().zip(COLOURS) {
        let points = || line.points.iter().copied();
        plot.draw_series(LineSeries::new(points(), colour.stroke_width(2)))?
            .label(&line.name)
            .legend(move |(x, y)| Circle::new((x + 10, y), 4, colour.filled()));
        plot.draw_series(points().map(|point| Circle::new(point, 4, colour.filled())))?;
    }
    if has_legend {
        plot.configure_series_labels()
            .position(SeriesLabelPosition::UpperLeft)
            .label_font(LABEL_FONT)
            .background_style(WHITE)
            .draw()?;
    }
    Ok(())
}
