//! Finds the classes of a regular expression that take long to compile if case is ignored.
//!
//! The compiler folds the case of a class by visiting each of its code points. For a wide class
//! such as `[\S]`, that takes milliseconds, and leaves no trace in the size of the result.

use std::convert::Infallible;

use regex_syntax::ast::{self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, Visitor};

/// A range of more code points is wide.
const NARROW_RANGE_MAX: u32 = 1 << 10;

/// How often the compiler folds a wide class, at most. A flag counts for the rest of the pattern.
pub(super) fn wide_folds_count(pattern: &Ast) -> usize {
    let Ok(count) = ast::visit(pattern, Counter::default());
    count
}

#[derive(Default)]
struct Counter {
    ignores_case: bool,
    /// The outermost class that is being visited.
    class: Class,
    wide_folds_count: usize,
}

#[derive(Default)]
struct Class {
    is_wide: bool,
    /// The folds of the classes and operands within it.
    inner_folds_count: usize,
}

impl Counter {
    fn note_flags(&mut self, flags: Option<&Flags>) {
        self.ignores_case |= flags.is_some_and(|flags| flags.flag_state(Flag::CaseInsensitive) == Some(true));
    }
}

impl Visitor for Counter {
    type Output = usize;
    type Err = Infallible;

    fn finish(self) -> Result<usize, Infallible> {
        Ok(self.wide_folds_count)
    }

    fn visit_pre(&mut self, part: &Ast) -> Result<(), Infallible> {
        self.class = Class::default();
        match part {
            Ast::Flags(set) => self.note_flags(Some(&set.flags)),
            Ast::Group(group) => self.note_flags(group.flags()),
            Ast::ClassUnicode(_) => self.class.is_wide = true,
            _ => {}
        }
        Ok(())
    }

    fn visit_post(&mut self, part: &Ast) -> Result<(), Infallible> {
        if matches!(part, Ast::ClassUnicode(_) | Ast::ClassBracketed(_)) && self.ignores_case && self.class.is_wide {
            self.wide_folds_count += 1 + self.class.inner_folds_count;
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        if matches!(item, ClassSetItem::Unicode(_) | ClassSetItem::Bracketed(_)) {
            self.class.inner_folds_count += 1;
        }
        self.class.is_wide |= match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) | ClassSetItem::Union(_) => false,
            ClassSetItem::Range(range) => u32::from(range.end.c).abs_diff(range.start.c.into()) > NARROW_RANGE_MAX,
            ClassSetItem::Ascii(class) => class.negated,
            ClassSetItem::Unicode(_) | ClassSetItem::Perl(_) | ClassSetItem::Bracketed(_) => true,
        };
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), Infallible> {
        self.class.inner_folds_count += 2;
        Ok(())
    }
}
