//! Walks and compares expressions.

use super::{Call, Expr, ExprKind, FrameBound, GroupItem, OrderItem, SliceBounds, Window};

impl GroupItem {
    pub fn offset(&self) -> usize {
        match self {
            Self::Key(Expr { offset, .. })
            | Self::Rollup { offset, .. }
            | Self::Cube { offset, .. }
            | Self::Sets { offset, .. } => *offset,
        }
    }

    /// Calls `visit` with each of its keys.
    pub fn for_each_key<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        match self {
            Self::Key(key) => visit(key),
            Self::Rollup { keys, .. } | Self::Cube { keys, .. } => keys.iter().for_each(visit),
            Self::Sets { items, .. } => items.iter().for_each(|item| item.for_each_key(visit)),
        }
    }
}

impl Expr {
    /// Calls `visit` with each direct operand. It does not enter subqueries.
    pub fn for_each_child<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        use ExprKind as K;
        match &self.kind {
            K::Null | K::Bool(_) | K::Integer(_) | K::Numeric(_) | K::String(_) => {}
            K::Parameter(_) | K::Default | K::Column(_) | K::Star(_) => {}
            K::Exists(_) | K::Subquery(_) | K::ArrayQuery(_) => {}
            K::Not(value)
            | K::AllFields(value)
            | K::Is { value, .. }
            | K::AnyQuery { left: value, .. }
            | K::Field { value, .. }
            | K::Cast { value, .. }
            | K::Collate { value, .. } => visit(value),
            K::Distinct { left, right, .. }
            | K::AnyArray {
                left, array: right, ..
            }
            | K::Subscript {
                value: left,
                index: right,
            }
            | K::NullIf(left, right) => {
                visit(left);
                visit(right);
            }
            K::And(list)
            | K::Or(list)
            | K::Array(list)
            | K::Row(list)
            | K::Coalesce(list)
            | K::Grouping(list)
            | K::Greatest(list)
            | K::Least(list) => list.iter().for_each(visit),
            K::Operator { left, right, .. } => {
                left.as_deref()
                    .into_iter()
                    .chain([&**right])
                    .for_each(visit);
            }
            K::Chain { first, links } => {
                visit(first);
                links.iter().for_each(|link| visit(&link.right));
            }
            K::Between {
                value, low, high, ..
            } => [&**value, low, high].into_iter().for_each(visit),
            K::InList { value, list, .. } => [&**value].into_iter().chain(list).for_each(visit),
            K::Slice { value, dimensions } => {
                visit(value);
                let bounds = dimensions.iter().flat_map(|it| [&it.low, &it.high]);
                bounds.flatten().for_each(visit);
            }
            K::Case {
                operand,
                branches,
                otherwise,
            } => {
                let branches = branches
                    .iter()
                    .flat_map(|(condition, result)| [condition, result]);
                let head = operand.as_deref().into_iter();
                head.chain(branches)
                    .chain(otherwise.as_deref())
                    .for_each(visit);
            }
            K::Call(call) => {
                let order = call.order_by.iter().map(|item| &item.expr);
                call.arguments
                    .iter()
                    .map(|argument| &argument.value)
                    .chain(order)
                    .chain(&call.filter)
                    .for_each(&mut *visit);
                if let Some(window) = &call.over {
                    visit_window(window, visit);
                }
            }
        }
    }

    /// The word for it in the generated name of an index.
    pub fn label(&self) -> Option<&str> {
        match &self.kind {
            ExprKind::Column(names) => names.last().map(String::as_str),
            ExprKind::Call(call) => Some(&call.name.name),
            ExprKind::Cast { value, to } => value.label().or(Some(&to.name)),
            ExprKind::Collate { value, .. } | ExprKind::Subscript { value, .. } => value.label(),
            ExprKind::Case { .. } => Some("case"),
            ExprKind::Coalesce(_) => Some("coalesce"),
            ExprKind::Greatest(_) => Some("greatest"),
            ExprKind::Least(_) => Some("least"),
            ExprKind::NullIf(..) => Some("nullif"),
            ExprKind::Array(_) => Some("array"),
            _ => None,
        }
    }

    /// Whether both are written alike, apart from offsets. Subqueries are never alike.
    pub fn is_same(&self, other: &Expr) -> bool {
        if !is_same_node(&self.kind, &other.kind) {
            return false;
        }
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        self.for_each_child(&mut |child| ours.push(child));
        other.for_each_child(&mut |child| theirs.push(child));
        ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(a, b)| a.is_same(b))
    }
}

fn visit_window<'a>(window: &'a Window, visit: &mut dyn FnMut(&'a Expr)) {
    let order = window.order_by.iter().map(|item| &item.expr);
    window
        .partition_by
        .iter()
        .chain(order)
        .for_each(&mut *visit);
    for bound in window
        .frame
        .iter()
        .flat_map(|frame| [&frame.start, &frame.end])
    {
        if let FrameBound::Preceding(distance) | FrameBound::Following(distance) = bound {
            visit(distance);
        }
    }
}

/// Compares all of two nodes but their operands.
fn is_same_node(a: &ExprKind, b: &ExprKind) -> bool {
    use ExprKind as K;
    match (a, b) {
        (K::Bool(a), K::Bool(b))
        | (K::Distinct { is_negated: a, .. }, K::Distinct { is_negated: b, .. })
        | (K::InList { is_negated: a, .. }, K::InList { is_negated: b, .. }) => a == b,
        (K::Chain { links: a, .. }, K::Chain { links: b, .. }) => a
            .iter()
            .map(|link| &link.name)
            .eq(b.iter().map(|link| &link.name)),
        (K::Integer(a), K::Integer(b)) => a == b,
        (K::Parameter(a), K::Parameter(b)) => a == b,
        (K::Numeric(a), K::Numeric(b))
        | (K::String(a), K::String(b))
        | (K::Operator { name: a, .. }, K::Operator { name: b, .. })
        | (K::Field { name: a, .. }, K::Field { name: b, .. })
        | (K::Collate { collation: a, .. }, K::Collate { collation: b, .. }) => a == b,
        (K::Column(a), K::Column(b)) | (K::Star(a), K::Star(b)) => a == b,
        (
            K::Is {
                test: a,
                is_negated: x,
                ..
            },
            K::Is {
                test: b,
                is_negated: y,
                ..
            },
        ) => (a, x) == (b, y),
        (
            K::Between {
                is_symmetric: a,
                is_negated: x,
                ..
            },
            K::Between {
                is_symmetric: b,
                is_negated: y,
                ..
            },
        ) => (a, x) == (b, y),
        (
            K::AnyArray {
                operator: a,
                is_all: x,
                ..
            },
            K::AnyArray {
                operator: b,
                is_all: y,
                ..
            },
        ) => (a, x) == (b, y),
        (K::Slice { dimensions: a, .. }, K::Slice { dimensions: b, .. }) => {
            let given = |bounds: &SliceBounds| (bounds.low.is_some(), bounds.high.is_some());
            a.iter().map(given).eq(b.iter().map(given))
        }
        (K::Case { operand: a, .. }, K::Case { operand: b, .. }) => a.is_some() == b.is_some(),
        (K::Cast { to: a, .. }, K::Cast { to: b, .. }) => {
            (&a.schema, &a.name, &a.modifiers, a.is_array)
                == (&b.schema, &b.name, &b.modifiers, b.is_array)
        }
        (K::Call(a), K::Call(b)) => is_same_call(a, b),
        (K::Exists(_) | K::Subquery(_) | K::ArrayQuery(_) | K::AnyQuery { .. }, _) => false,
        _ => std::mem::discriminant(a) == std::mem::discriminant(b),
    }
}

fn is_same_call(a: &Call, b: &Call) -> bool {
    let shape = |call: &Call| {
        (
            call.is_star,
            call.is_distinct,
            call.arguments.len(),
            call.filter.is_some(),
        )
    };
    (&a.name.schema, &a.name.name, shape(a)) == (&b.name.schema, &b.name.name, shape(b))
        && (a.arguments.iter().zip(&b.arguments))
            .all(|(a, b)| (&a.name, a.is_variadic) == (&b.name, b.is_variadic))
        && is_same_order(&a.order_by, &b.order_by)
        && match (&a.over, &b.over) {
            (Some(a), Some(b)) => is_same_window(a, b),
            (a, b) => a.is_none() && b.is_none(),
        }
}

fn is_same_window(a: &Window, b: &Window) -> bool {
    use std::mem::discriminant;
    let frame = |window: &Window| {
        let frame = window.frame.as_ref()?;
        Some((
            frame.exclusion,
            frame.unit,
            discriminant(&frame.start),
            discriminant(&frame.end),
        ))
    };
    a.base.as_ref().map(|name| &name.text) == b.base.as_ref().map(|name| &name.text)
        && is_same_order(&a.order_by, &b.order_by)
        && frame(a) == frame(b)
}

fn is_same_order(a: &[OrderItem], b: &[OrderItem]) -> bool {
    let direction = |item: &OrderItem| (item.is_descending, item.nulls_first);
    a.iter().map(direction).eq(b.iter().map(direction))
}
