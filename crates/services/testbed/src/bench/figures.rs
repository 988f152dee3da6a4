//! Collects the measurements of several runs, grouped by metric name.

/// A named metric: its measured values, and the number of decimals to show.
#[derive(Debug, Clone)]
pub struct Figure {
    pub name: String,
    pub decimals: usize,
    pub values: Vec<f64>,
}

/// All metrics of one measured system, in table order.
#[derive(Debug, Default)]
pub struct Figures(pub Vec<Figure>);

impl Figures {
    /// Records one measurement.
    #[doc(hidden)]
    pub fn add(&mut self, name: impl Into<String>, decimals: usize, value: f64) {
        let name = name.into();
        match self.0.iter_mut().find(|figure| figure.name == name) {
            Some(figure) => figure.values.push(value),
            None => self.0.push(Figure { name, decimals, values: vec![value] }),
        }
    }

    /// All values recorded under `name`.
    #[doc(hidden)]
    pub fn values(&self, name: &str) -> Option<&[f64]> {
        self.0.iter().find(|figure| figure.name == name).map(|figure| figure.values.as_slice())
    }
}
