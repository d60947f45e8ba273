//! A read and its answer as a trait object, so that the read path is compiled once for all kinds of call.

use std::any::Any;

use tinykv_machine::raw::read::{View, ViewError};

/// A read that keeps its answer.
pub(super) trait Work: Any + Send {
    /// Performs the read.
    fn run(&mut self, view: &View<'_>) -> Result<(), ViewError>;

    /// Returns a copy for another thread.
    fn boxed_copy(&self) -> Box<dyn Work>;

    /// Takes the answer of such a copy.
    fn take_answer(&mut self, copy: Box<dyn Work>);
}

/// The function `F` of a read, and its answer.
pub(super) struct TypedWork<F, T> {
    read: F,
    answer: Option<T>,
}

impl<F, T> TypedWork<F, T> {
    pub(super) fn new(read: F) -> Self {
        TypedWork { read, answer: None }
    }

    pub(super) fn into_answer(self) -> T {
        self.answer.expect("a successful read has an answer")
    }
}

impl<F, T: Send + 'static> Work for TypedWork<F, T>
where
    F: Fn(&View<'_>) -> Result<T, ViewError> + Clone + Send + 'static,
{
    fn run(&mut self, view: &View<'_>) -> Result<(), ViewError> {
        self.answer = Some((self.read)(view)?);
        Ok(())
    }

    fn boxed_copy(&self) -> Box<dyn Work> {
        Box::new(Self::new(self.read.clone()))
    }

    fn take_answer(&mut self, copy: Box<dyn Work>) {
        let copy = <Box<dyn Any>>::downcast::<Self>(copy);
        self.answer = copy.expect("a copy has the same type").answer;
    }
}
