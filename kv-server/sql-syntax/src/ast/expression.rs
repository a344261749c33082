//! Names, expressions and queries.

#[derive(Clone, Debug)]
pub struct Name {
    pub text: String,
    pub offset: usize,
}

/// `[[database.]schema.]name`.
#[derive(Clone, Debug)]
pub struct QualifiedName {
    pub database: Option<String>,
    pub schema: Option<String>,
    pub name: String,
    pub offset: usize,
}

/// A type by PostgreSQL's internal name: `integer` is `int4`, `character(3)` is `bpchar` with the
/// modifier 3. `serial`, `bigserial` and their aliases stay as written.
#[derive(Clone, Debug)]
pub struct TypeName {
    /// `None` for `pg_catalog`.
    pub schema: Option<String>,
    pub name: String,
    /// For `interval`: PostgreSQL's mask of fields (32767 for all), then the precision if given.
    pub modifiers: Vec<i64>,
    pub is_array: bool,
    pub offset: usize,
}

#[derive(Clone, Debug)]
pub struct Expr {
    pub kind: ExprKind,
    /// Where PostgreSQL points in an error: the operator of an operation, else the first token.
    pub offset: usize,
}

#[derive(Clone, Debug)]
pub enum ExprKind {
    Null,
    Bool(bool),
    /// A minus before a number is part of it.
    Integer(i64),
    /// A number with a point or an exponent, or one that does not fit in 64 bits.
    Numeric(String),
    /// Its type is unknown. `date '2020-01-01'` is a cast of one.
    String(String),
    /// `$1` is 1. From 1 to 65,535.
    Parameter(usize),
    /// `DEFAULT`, which the binder accepts only as a whole value of `INSERT` or `UPDATE`.
    Default,
    /// `a`, `t.a` or `s.t.a`: never empty.
    Column(Vec<String>),
    /// `t.*` inside an expression, with the names before the star.
    Star(Vec<String>),
    /// `left` is `None` for a prefix operator. `!=` is `<>`; `LIKE` is `~~`, `ILIKE` is `~~*`, `NOT`
    /// puts `!` before them, and `ESCAPE` calls `like_escape`. `SIMILAR TO` is `~` with
    /// `similar_to_escape`.
    Operator {
        name: String,
        left: Option<Box<Expr>>,
        right: Box<Expr>,
    },
    /// The end of a long chain of infix operators, applied from left to right. A list keeps the tree low.
    Chain {
        first: Box<Expr>,
        links: Vec<Link>,
    },
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Not(Box<Expr>),
    Is {
        value: Box<Expr>,
        test: IsTest,
        is_negated: bool,
    },
    /// `IS [NOT] DISTINCT FROM`.
    Distinct {
        left: Box<Expr>,
        right: Box<Expr>,
        is_negated: bool,
    },
    Between {
        value: Box<Expr>,
        low: Box<Expr>,
        high: Box<Expr>,
        is_negated: bool,
        is_symmetric: bool,
    },
    InList {
        value: Box<Expr>,
        list: Vec<Expr>,
        is_negated: bool,
    },
    /// `left operator ANY|ALL (array)`.
    AnyArray {
        left: Box<Expr>,
        operator: String,
        is_all: bool,
        array: Box<Expr>,
    },
    /// `left operator ANY|ALL (query)`. `IN (query)` is `= ANY`, and `NOT IN` is `Not` of that.
    AnyQuery {
        left: Box<Expr>,
        operator: String,
        is_all: bool,
        query: Box<Query>,
    },
    Exists(Box<Query>),
    Subquery(Box<Query>),
    /// `ARRAY(query)`.
    ArrayQuery(Box<Query>),
    /// `ARRAY[a, b]`. Inner brackets are arrays too.
    Array(Vec<Expr>),
    /// `ROW(a, b)` or `(a, b)`.
    Row(Vec<Expr>),
    Subscript {
        value: Box<Expr>,
        index: Box<Expr>,
    },
    /// `a[1:2][:3]` is one slice with two dimensions.
    Slice {
        value: Box<Expr>,
        dimensions: Box<[SliceBounds]>,
    },
    /// `(value).name`.
    Field {
        value: Box<Expr>,
        name: String,
    },
    /// `(value).*`.
    AllFields(Box<Expr>),
    Cast {
        value: Box<Expr>,
        to: Box<TypeName>,
    },
    /// The collation is without `pg_catalog`.
    Collate {
        value: Box<Expr>,
        collation: String,
    },
    Case {
        operand: Option<Box<Expr>>,
        branches: Vec<(Expr, Expr)>,
        otherwise: Option<Box<Expr>>,
    },
    Coalesce(Vec<Expr>),
    Greatest(Vec<Expr>),
    Least(Vec<Expr>),
    NullIf(Box<Expr>, Box<Expr>),
    /// `GROUPING(a, b)`.
    Grouping(Vec<Expr>),
    Call(Box<Call>),
}

/// `[low:high]`. Within a slice, `[n]` is `[1:n]`.
#[derive(Clone, Debug)]
pub struct SliceBounds {
    pub low: Option<Expr>,
    pub high: Option<Expr>,
}

/// An operator of an [`ExprKind::Chain`], with its right operand.
#[derive(Clone, Debug)]
pub struct Link {
    pub name: String,
    pub right: Expr,
    pub offset: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsTest {
    Null,
    True,
    False,
    Unknown,
}

/// A call. Special syntax is lowered to one:
///
/// - `EXTRACT(year FROM x)` is `extract('year', x)`; `x AT TIME ZONE z` is `timezone(z, x)`.
/// - `POSITION(a IN b)` is `position(b, a)`; `SUBSTRING` and `OVERLAY` keep their names.
/// - `TRIM` is `btrim`, `ltrim` or `rtrim`.
/// - `current_date`, `current_timestamp`, `localtime`, `localtimestamp`, `current_user`,
///   `current_role`, `session_user`, `user`, `current_catalog` and `current_schema` are calls of
///   these names without arguments. A precision is a cast around the call.
#[derive(Clone, Debug)]
pub struct Call {
    pub name: QualifiedName,
    pub arguments: Vec<Argument>,
    /// `count(*)`.
    pub is_star: bool,
    /// Whether `order_by` comes from `WITHIN GROUP`.
    pub is_within_group: bool,
    pub is_distinct: bool,
    pub order_by: Vec<OrderItem>,
    pub filter: Option<Expr>,
    pub over: Option<Box<Window>>,
}

/// `[VARIADIC] [name =>] value`.
#[derive(Clone, Debug)]
pub struct Argument {
    pub name: Option<Box<str>>,
    /// Only the last argument can have `VARIADIC`.
    pub is_variadic: bool,
    pub value: Expr,
}

impl Argument {
    /// An argument with neither a name nor `VARIADIC`.
    pub fn plain(value: Expr) -> Self {
        Self {
            name: None,
            is_variadic: false,
            value,
        }
    }

    pub fn is_plain(&self) -> bool {
        self.name.is_none() && !self.is_variadic
    }
}

#[derive(Clone, Debug, Default)]
pub struct Window {
    /// `OVER w` or `OVER (w ...)`.
    pub base: Option<Name>,
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<OrderItem>,
    pub frame: Option<Frame>,
}

#[derive(Clone, Debug)]
pub struct Frame {
    pub unit: FrameUnit,
    pub start: FrameBound,
    pub end: FrameBound,
    pub exclusion: Exclusion,
}

/// `EXCLUDE` in a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    NoOthers,
    CurrentRow,
    Group,
    Ties,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnit {
    Rows,
    Range,
    Groups,
}

#[derive(Clone, Debug)]
pub enum FrameBound {
    UnboundedPreceding,
    Preceding(Box<Expr>),
    CurrentRow,
    Following(Box<Expr>),
    UnboundedFollowing,
}

#[derive(Clone, Debug)]
pub struct OrderItem {
    pub expr: Expr,
    pub is_descending: bool,
    /// If not written, it equals `is_descending`.
    pub nulls_first: bool,
}

#[derive(Clone, Debug)]
pub struct Query {
    pub with: Option<With>,
    pub body: QueryBody,
    pub order_by: Vec<OrderItem>,
    /// Also `FETCH FIRST`. `LIMIT ALL` is a null.
    pub limit: Option<Box<Expr>>,
    /// `WITH TIES`.
    pub has_ties: bool,
    pub offset: Option<Box<Expr>>,
    pub locking: Vec<Locking>,
}

#[derive(Clone, Debug)]
pub enum QueryBody {
    /// Also `TABLE t`.
    Select(Box<Select>),
    Values(Vec<Vec<Expr>>),
    SetOperation {
        operator: SetOperator,
        is_all: bool,
        left: Box<Query>,
        right: Box<Query>,
    },
    /// The middle of a long chain of `UNION`, each with its `is_all`. A list keeps the tree low. `first` is a set operation, and this
    /// is the left side of one.
    Unions {
        first: Box<Query>,
        rest: Vec<(bool, Query)>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperator {
    Union,
    Intersect,
    Except,
}

#[derive(Clone, Debug)]
pub struct With {
    pub is_recursive: bool,
    pub tables: Vec<CommonTable>,
}

#[derive(Clone, Debug)]
pub struct CommonTable {
    pub name: Name,
    pub columns: Vec<Name>,
    pub is_materialized: Option<bool>,
    pub query: CommonQuery,
}

#[derive(Clone, Debug)]
pub enum CommonQuery {
    Query(Box<Query>),
    /// `INSERT`, `UPDATE` or `DELETE`.
    Write(Box<super::StatementKind>),
}

#[derive(Clone, Debug, Default)]
pub struct Select {
    /// Empty for a plain `DISTINCT`, else the expressions of `DISTINCT ON`.
    pub distinct: Option<Vec<Expr>>,
    pub items: Vec<SelectItem>,
    pub from: Vec<FromItem>,
    pub filter: Option<Expr>,
    pub group_by: Vec<GroupItem>,
    /// `GROUP BY DISTINCT`.
    pub has_distinct_sets: bool,
    pub having: Option<Expr>,
    pub windows: Vec<(Name, Window)>,
}

/// An item of `GROUP BY`. In each variant, a row stands for all its fields, so `()` is the empty grouping set.
#[derive(Clone, Debug)]
pub enum GroupItem {
    Key(Expr),
    Rollup {
        keys: Vec<Expr>,
        offset: usize,
    },
    Cube {
        keys: Vec<Expr>,
        offset: usize,
    },
    /// `GROUPING SETS`.
    Sets {
        items: Vec<GroupItem>,
        offset: usize,
    },
}

#[derive(Clone, Debug)]
pub enum SelectItem {
    /// `*` or `t.*`, with the names before the star.
    Star {
        qualifier: Vec<String>,
        offset: usize,
    },
    Expr {
        expr: Expr,
        alias: Option<Name>,
    },
}

#[derive(Clone, Debug)]
pub enum FromItem {
    Table {
        name: QualifiedName,
        alias: Option<Alias>,
    },
    Subquery {
        query: Box<Query>,
        alias: Alias,
        is_lateral: bool,
    },
    /// A function may always refer to the items before it. `call` is mostly an [`ExprKind::Call`].
    Function {
        call: Expr,
        alias: Option<Alias>,
        /// The type of each column of the alias in `f() AS t(a int)`. Empty without such a column definition list.
        column_types: Box<[TypeName]>,
        with_ordinality: bool,
    },
    Join(Box<Join>),
}

#[derive(Clone, Debug)]
pub struct Alias {
    pub name: Name,
    pub columns: Vec<Name>,
}

#[derive(Clone, Debug)]
pub struct Join {
    pub kind: JoinKind,
    pub left: FromItem,
    pub right: FromItem,
    pub condition: JoinCondition,
    /// `(a JOIN b ON ...) AS alias`.
    pub alias: Option<Alias>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

#[derive(Clone, Debug)]
pub enum JoinCondition {
    Cross,
    Natural,
    On(Expr),
    Using(Vec<Name>),
}

/// `FOR UPDATE` and its weaker forms.
#[derive(Clone, Debug)]
pub struct Locking {
    pub strength: LockStrength,
    pub tables: Vec<Name>,
    pub wait: LockWait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockStrength {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockWait {
    Wait,
    SkipLocked,
    NoWait,
}
