//! Finds the places in a file at which a mutant can be made, and puts switches there.
//!
//! A switch is text around the original code, on the same lines. So line numbers in the copy are
//! those of the product. The switches call the functions of `switches.rs`.

use std::cmp::Reverse;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, Signature, Stmt};

/// A mutant that can be made at one place.
#[derive(Clone, Debug)]
pub struct Mutant {
    pub file: String,
    pub line: usize,
    pub column: usize,
    pub kind: Kind,
    /// The code that it changes, on one line.
    pub code: String,
    /// The lines of that code.
    pub lines: RangeInclusive<usize>,
    /// The lines of the function around it.
    pub function: RangeInclusive<usize>,
    bytes: Range<usize>,
    /// The bytes between two operands, which the switch replaces.
    operator: Option<Range<usize>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An `if` that leaves the function or loop is never taken.
    NeverLeave,
    /// A condition, or an operand of `&&`, always holds.
    AlwaysTrue,
    /// An operand of `||` never holds.
    AlwaysFalse,
    /// `value.min(limit)` is just `value`.
    IgnoreMin,
    /// `value.max(limit)` is just `value`.
    IgnoreMax,
    /// A call or an assignment is left out.
    Delete,
    /// `<` becomes `<=`, `>=` becomes `>`, and so on.
    Shift,
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.pad(match self {
            Kind::NeverLeave => "never-leave",
            Kind::AlwaysTrue => "always-true",
            Kind::AlwaysFalse => "always-false",
            Kind::IgnoreMin => "ignore-min",
            Kind::IgnoreMax => "ignore-max",
            Kind::Delete => "delete",
            Kind::Shift => "shift",
        })
    }
}

impl Mutant {
    /// Names the mutant in reports, and in the file of `--only`.
    pub fn name(&self) -> String {
        format!("{}:{}:{}:{}", self.file, self.line, self.column, self.kind)
    }

    /// The text before the code, instead of its operator, and after it.
    fn switch(&self, number: usize, operator: &str) -> [String; 3] {
        let around = |before: String, after: &str| [before, String::new(), after.into()];
        let limit = |name| [format!("::mutants::{name}({number}, "), ", ".into(), String::new()];
        match self.kind {
            // This also works after `if let`, which cannot be the argument of a function.
            Kind::NeverLeave => around(String::new(), &format!(" && !::mutants::is_on({number})")),
            Kind::AlwaysTrue => around(format!("::mutants::force({number}, true, "), ")"),
            Kind::AlwaysFalse => around(format!("::mutants::force({number}, false, "), ")"),
            Kind::IgnoreMin => limit("min"),
            Kind::IgnoreMax => limit("max"),
            Kind::Delete => around(format!("if !::mutants::is_on({number}) {{ "), " }"),
            Kind::Shift => [
                format!("::mutants::compare({number}, &("),
                format!("), {:?}, &(", operator.trim()),
                "))".into(),
            ],
        }
    }
}

/// What one file contains.
#[derive(Default)]
pub struct Found {
    /// In the order of the syntax tree: a mutant comes before those inside its code.
    pub mutants: Vec<Mutant>,
    /// The modules in other files that only tests use.
    pub test_modules: Vec<String>,
}

pub fn find(file: &str, source: &str) -> syn::Result<Found> {
    let mut finder = Finder { file, source, function: None, found: Found::default() };
    finder.visit_file(&syn::parse_file(source)?);
    Ok(finder.found)
}

/// Returns the source with a switch for each of these numbered mutants.
pub fn add_switches(source: &str, mutants: &[(usize, &Mutant)]) -> String {
    // Switches nest like brackets. `NeverLeave` goes outside of another one for the same code.
    let mut outermost_first = mutants.to_vec();
    outermost_first.sort_by_key(|(_, mutant)| {
        (Reverse(mutant.bytes.len()), mutant.kind != Kind::NeverLeave, mutant.operator.is_some())
    });

    let mut openings = Vec::new();
    let mut closings = Vec::new();
    let mut operators = Vec::new();
    for (number, mutant) in outermost_first {
        let Range { start, end } = mutant.bytes;
        let operator = mutant.operator.clone().unwrap_or(end..end);
        let replaced = &source[operator.clone()];
        let [before, between, after] = mutant.switch(number, replaced);
        openings.push((start..start, before));
        closings.push((end..end, after));
        if !replaced.is_empty() {
            operators.push((operator, between + &"\n".repeat(replaced.matches('\n').count())));
        }
    }
    // The sort is stable, so edits at the same position stay in this order.
    let mut edits: Vec<_> = closings.into_iter().rev().chain(operators).chain(openings).collect();
    edits.sort_by_key(|(bytes, _)| bytes.start);

    let mut result = String::new();
    let mut copied = 0;
    for (bytes, text) in edits {
        result += &source[copied..bytes.start];
        result += &text;
        copied = bytes.end;
    }
    result + &source[copied..]
}

/// Walks through a file. It does not look into macros, so assertions and log messages stay as
/// they are, but so do the arms of `select!`.
struct Finder<'a> {
    file: &'a str,
    source: &'a str,
    /// The lines of the function that is being visited.
    function: Option<RangeInclusive<usize>>,
    found: Found,
}

impl Finder<'_> {
    fn add(&mut self, kind: Kind, code: &impl Spanned, operator: Option<Range<usize>>) {
        let Some(function) = self.function.clone() else { return };
        let span = code.span();
        let bytes = span.byte_range();
        // Two limits in one chain begin at the same place, so the operator gives the position.
        let position = operator.as_ref().map_or(bytes.start, |operator| operator.end - 1);
        let before = &self.source[..position];
        self.found.mutants.push(Mutant {
            file: self.file.into(),
            line: before.matches('\n').count() + 1,
            column: before.chars().rev().take_while(|letter| *letter != '\n').count() + 1,
            kind,
            code: self.source[bytes.clone()].split_whitespace().collect::<Vec<_>>().join(" "),
            lines: span.start().line..=span.end().line,
            function,
            bytes,
            operator,
        });
    }

    /// Adds the mutant that lets everything through a condition. The operands of `&&` and `||`
    /// get their own mutants instead.
    fn add_always_true(&mut self, condition: &Expr) {
        if !is_and(condition) && !is_or(condition) && !matches!(condition, Expr::Let(_)) {
            self.add(Kind::AlwaysTrue, condition, None);
        }
    }

    fn visit_function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        // A constant function cannot ask a switch, and `fmt` only chooses words.
        if is_for_tests(attributes) || signature.constness.is_some() || signature.ident == "fmt" {
            return;
        }
        let lines = signature.span().start().line..=body.span().end().line;
        let outer = self.function.replace(lines);
        self.visit_block(body);
        self.function = outer;
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        if !is_for_tests(&module.attrs) {
            visit::visit_item_mod(self, module);
        } else if module.content.is_none() {
            self.found.test_modules.push(module.ident.to_string());
        }
    }

    fn visit_item_impl(&mut self, block: &'ast syn::ItemImpl) {
        if !is_for_tests(&block.attrs) {
            visit::visit_item_impl(self, block);
        }
    }

    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}

    fn visit_item_fn(&mut self, function: &'ast syn::ItemFn) {
        self.visit_function(&function.attrs, &function.sig, &function.block);
    }

    fn visit_impl_item_fn(&mut self, function: &'ast syn::ImplItemFn) {
        self.visit_function(&function.attrs, &function.sig, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &'ast syn::TraitItemFn) {
        if let Some(body) = &function.default {
            self.visit_function(&function.attrs, &function.sig, body);
        }
    }

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        if let Stmt::Expr(expression, Some(_)) = statement
            && is_deletable(expression)
        {
            self.add(Kind::Delete, statement, None);
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr_if(&mut self, branch: &'ast syn::ExprIf) {
        if !leaves(&branch.then_branch) {
            self.add_always_true(&branch.cond);
        } else if !is_or(&branch.cond) {
            self.add(Kind::NeverLeave, &branch.cond, None);
        }
        visit::visit_expr_if(self, branch);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        if let Some((_, guard)) = &arm.guard {
            self.add_always_true(guard);
        }
        visit::visit_arm(self, arm);
    }

    fn visit_expr_binary(&mut self, binary: &'ast syn::ExprBinary) {
        let operands = [&*binary.left, &*binary.right];
        match binary.op {
            BinOp::And(_) => operands.into_iter().for_each(|operand| self.add_always_true(operand)),
            BinOp::Or(_) => {
                for operand in operands.into_iter().filter(|operand| !is_or(operand)) {
                    self.add(Kind::AlwaysFalse, operand, None);
                }
            }
            BinOp::Lt(_) | BinOp::Le(_) | BinOp::Gt(_) | BinOp::Ge(_) => {
                self.add(Kind::Shift, binary, Some(binary.op.span().byte_range()));
            }
            _ => {}
        }
        visit::visit_expr_binary(self, binary);
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        let dot = call.dot_token.span.byte_range();
        let name = dot.start..call.paren_token.span.open().byte_range().end;
        match (call.method.to_string().as_str(), call.args.first()) {
            ("min", Some(_)) => self.add(Kind::IgnoreMin, call, Some(name)),
            ("max", Some(_)) => self.add(Kind::IgnoreMax, call, Some(name)),
            ("then" | "then_some", Some(_)) => self.add_always_true(&call.receiver),
            ("filter" | "retain" | "take_while", Some(Expr::Closure(closure))) => {
                self.add_always_true(&closure.body);
            }
            _ => {}
        }
        visit::visit_expr_method_call(self, call);
    }
}

/// Whether the item exists only in tests, or with the feature `testing`.
fn is_for_tests(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    let mut conditions = lists.filter(|list| list.path.is_ident("cfg"));
    conditions.any(|condition| condition.tokens.to_string().contains("test"))
}

fn is_and(expression: &Expr) -> bool {
    match expression {
        Expr::Paren(inner) => is_and(&inner.expr),
        _ => matches!(expression, Expr::Binary(binary) if matches!(binary.op, BinOp::And(_))),
    }
}

fn is_or(expression: &Expr) -> bool {
    match expression {
        Expr::Paren(inner) => is_or(&inner.expr),
        _ => matches!(expression, Expr::Binary(binary) if matches!(binary.op, BinOp::Or(_))),
    }
}

fn leaves(block: &Block) -> bool {
    let last = block.stmts.last();
    matches!(last, Some(Stmt::Expr(Expr::Return(_) | Expr::Break(_) | Expr::Continue(_), _)))
}

fn is_deletable(statement: &Expr) -> bool {
    match statement {
        // The compiler relies on `drop` to end a borrow or to release a lock.
        Expr::Call(call) => !matches!(&*call.func, Expr::Path(name) if name.path.is_ident("drop")),
        Expr::Assign(_) | Expr::Await(_) | Expr::Binary(_) | Expr::MethodCall(_) | Expr::Try(_) => {
            true
        }
        _ => false,
    }
}
