//! AdamW, and elementwise operations on flat vectors.

use super::{ReferenceBackend, Rounding};
use crate::check::{self, length};
use crate::contract::{AdamW, OptimizerOps, Result, check_adamw};

/// One update of one parameter: the new `(parameter, first moment, second moment)`.
#[must_use]
pub fn adamw(parameter: f64, gradient: f64, first: f64, second: f64, settings: &AdamW) -> (f64, f64, f64) {
    let gradient = gradient * settings.gradient_scale;
    let first = settings.beta1 * first + (1.0 - settings.beta1) * gradient;
    let second = settings.beta2 * second + (1.0 - settings.beta2) * gradient * gradient;
    let t = settings.step as f64;
    let first_unbiased = first / (1.0 - settings.beta1.powf(t));
    let second_unbiased = second / (1.0 - settings.beta2.powf(t));
    let decayed = parameter - settings.learning_rate * settings.weight_decay * parameter;
    let step = settings.learning_rate * first_unbiased / (second_unbiased.sqrt() + settings.epsilon);
    (decayed - step, first, second)
}

impl OptimizerOps for ReferenceBackend {
    fn add_scaled(&self, x: &mut Vec<f64>, scale: f32, y: &Vec<f64>, first: usize) -> Result<()> {
        check::range("add_scaled", first, x.len(), y.len())?;
        x.iter_mut().zip(&y[first..]).for_each(|(x, y)| *x += f64::from(scale) * y);
        Ok(())
    }

    fn moving_average(&self, average: &mut Vec<f64>, values: &Vec<f64>, weight: f32) -> Result<()> {
        length("moving_average", "values", values.len(), average.len())?;
        average.iter_mut().zip(values).for_each(|(average, value)| *average += f64::from(weight) * (value - *average));
        Ok(())
    }

    fn copy_reals(&self, from: &Vec<f64>, to: &mut Vec<f64>, first: usize) -> Result<()> {
        check::range("copy_reals", first, from.len(), to.len())?;
        to[first..first + from.len()].copy_from_slice(from);
        Ok(())
    }

    fn narrow(&self, from: &Vec<f64>, to: &mut Vec<f64>) -> Result<()> {
        length("narrow", "from", from.len(), to.len())?;
        // The contract has f32 here, so round to f32 first.
        *to = from.iter().map(|&value| Rounding::Bf16.round(f64::from(value as f32))).collect();
        Ok(())
    }

    fn widen(&self, from: &Vec<f64>, to: &mut Vec<f64>, first: usize) -> Result<()> {
        check::range("widen", first, from.len(), to.len())?;
        to[first..first + from.len()].copy_from_slice(from);
        Ok(())
    }

    fn adamw(
        &self,
        parameters: &mut Vec<f64>,
        gradient: &Vec<f64>,
        first_moment: &mut Vec<f64>,
        second_moment: &mut Vec<f64>,
        settings: &AdamW,
    ) -> Result<()> {
        check_adamw(settings, parameters.len(), gradient.len(), first_moment.len(), second_moment.len())?;
        let moments = first_moment.iter_mut().zip(second_moment);
        for ((parameter, gradient), (first, second)) in parameters.iter_mut().zip(gradient).zip(moments) {
            (*parameter, *first, *second) = adamw(*parameter, *gradient, *first, *second, settings);
        }
        Ok(())
    }
}
