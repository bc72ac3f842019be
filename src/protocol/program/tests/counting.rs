//! An independent count of the work of generated modules.
//!
//! Equal counts on all replicas could all be wrong: a loop that is paid for once would never end. So
//! this counts again, without our meter, and with the prices from `src/guest/interface.md`. The
//! meter pays for a run of instructions in advance. Here, each instruction of the original text pays
//! for itself when it is executed.

use super::call;
use crate::samples::from_text;
use crate::{CallEnding, LocalHost};
use quorate_core::random::Random;
use wasmi::{Engine, Instance, Module, Store};

const FUNCTIONS: u64 = 4;
const DATA: &str = "0123456789";

/// Each function begins by pushing at least this many operands. No statement needs more.
const MIN_OPERANDS: u64 = 4;

/// Pushes a number below 4, which differs from call to call.
const CHOICE: &str = "global.get $seed; i32.const 1664525; i32.mul; i32.const 12345; i32.add; \
    global.set $seed; global.get $seed; i32.const 30; i32.shr_u";

/// Pushes whether a loop may repeat. All loops share one budget, so each module ends.
const MAY_REPEAT: &str = "global.get $budget; i32.const 1; i32.sub; global.set $budget; \
    global.get $budget; i32.const 0; i32.gt_s; global.get $budget; i32.const 3; i32.and; i32.mul";

#[test]
fn work_of_generated_modules_matches_an_independent_count() {
    for seed in 0..200 {
        let random = &mut Random::new(seed);
        let pages = random.between(1, 3);
        let functions = Vec::from_iter((0..FUNCTIONS).map(|index| Function::draw(index, random)));

        let original = module_text(pages, &functions, |function| function.code.join("\n"));
        let mut host = LocalHost::default();
        let ending = call(&from_text(&original), "", &mut host);
        assert!(matches!(ending, CallEnding::Accepted { .. }), "seed {seed}: {ending:?}");

        // The functions, the table's places, the elements that fill them, four globals and two segments.
        let items = 3 * FUNCTIONS + 4 + 2;
        let instance = 10_000 + 16_000 * pages + 40 * items + DATA.len() as u64;
        let counted = run(&module_text(pages, &functions, Function::counting_code));
        assert_eq!(host.work, instance + counted, "seed {seed}:\n{original}");
    }
}

fn price(instruction: &str) -> u64 {
    let name = instruction.split(' ').next().unwrap_or_default();
    match name.split_once('.').unwrap_or(("", name)) {
        ("memory", "grow" | "fill" | "copy" | "init") => 60,
        ("f32" | "f64", "mul" | "div" | "sqrt") | ("", "br_table" | "call_indirect") => 24,
        (_, operation) if ["load", "div", "rem"].iter().any(|slow| operation.starts_with(slow)) => {
            12
        }
        _ if ends_run(instruction) => 4 + 12,
        _ => 4,
    }
}

fn ends_run(instruction: &str) -> bool {
    matches!(instruction.split(' ').next(), Some("loop" | "if" | "else" | "end" | "br_if"))
}

struct Function {
    index: u64,
    locals: u64,
    operands: u64,
    /// Without the last `end`.
    code: Vec<String>,
    /// For each open block, whether it is a loop. The first is the function.
    blocks: Vec<bool>,
}

impl Function {
    fn draw(index: u64, random: &mut Random) -> Function {
        let locals = random.below(20);
        let operands = MIN_OPERANDS + random.below(5);
        let mut function =
            Function { index, locals, operands, code: Vec::new(), blocks: vec![false] };
        (0..operands).for_each(|_| function.add("i32.const 0"));
        (0..operands).for_each(|_| function.add("drop"));
        (0..6).for_each(|_| function.add_statement(random));
        function
    }

    fn add(&mut self, instructions: &str) {
        self.code.extend(instructions.split("; ").map(str::to_owned));
    }

    fn add_block(&mut self, start: &str, end: &str, random: &mut Random) {
        self.add(start);
        self.blocks.push(start == "loop");
        (0..random.below(4)).for_each(|_| self.add_statement(random));
        self.blocks.pop();
        self.add(end);
    }

    fn add_statement(&mut self, random: &mut Random) {
        let depths = self.blocks.iter().rev().enumerate();
        let exits =
            Vec::from_iter(depths.filter(|(_, is_loop)| !**is_loop).map(|(depth, _)| depth));
        let [exit, other] =
            [(); 2].map(|()| *random.pick(&exits).expect("the function has an end"));
        let callee = random.between(self.index + 1, FUNCTIONS);
        let may_nest = self.blocks.len() < 5;
        let is_nested = self.blocks.len() > 1;
        match random.below(20) {
            0 if may_nest => self.add_block("block", "end", random),
            1 | 2 if may_nest => {
                let back = pick(random, "br_if 0, if; br 1; end, block; br 0; end; br_if 0");
                self.add_block("loop", &format!("{MAY_REPEAT}; {back}; end"), random)
            }
            3 if may_nest => self.add_block(&format!("{CHOICE}; if"), "end", random),
            4 if may_nest => {
                self.add_block(&format!("{CHOICE}; if"), "nop", random);
                self.add_block("else", "end", random);
            }
            5 if is_nested => self.add(&format!("br {exit}")),
            6 if is_nested => self.add(&format!("{CHOICE}; br_table {exit} {other} {exit}")),
            7 if is_nested => self.add("return"),
            8 => self.add(&format!("{CHOICE}; i32.eqz; br_if {exit}")),
            9 | 10 if callee < FUNCTIONS => self.add(&format!("call {callee}")),
            11 if callee < FUNCTIONS => self.add(&format!("i32.const {callee}; call_indirect")),
            _ => self.add(&draw_computation(random)),
        }
    }

    fn counting_code(&self) -> String {
        let add =
            |amount: String| format!("{amount} global.get $count i64.add global.set $count\n");
        let constant = |work: u64| add(format!("i64.const {work}"));
        let each = |work: u64| {
            let product = format!(
                "global.set $size global.get $size i64.extend_i32_u i64.const {work} i64.mul"
            );
            add(product) + "global.get $size\n"
        };
        let mut text = constant(40 + self.locals + self.operands);
        for (at, instruction) in self.code.iter().enumerate() {
            text += &constant(price(instruction));
            text += &match instruction.split(' ').next().unwrap_or_default() {
                "memory.fill" | "memory.copy" | "memory.init" => each(1),
                "memory.grow" => each(48_000),
                // A jump gets no refund for the rest of its run.
                "br" | "br_table" | "return" => {
                    let skipped = self.code[at + 1..].iter().take_while(|next| !ends_run(next));
                    constant(skipped.map(|next| price(next)).sum::<u64>() + price("end"))
                }
                _ => String::new(),
            };
            text += &format!("{instruction}\n");
        }
        text + &constant(price("end"))
    }
}

fn pick<'a>(random: &mut Random, choices: &'a str) -> &'a str {
    random.pick(&Vec::from_iter(choices.split(", "))).expect("there is a choice")
}

/// Instructions without branches, which leave the stack as it was.
fn draw_computation(random: &mut Random) -> String {
    let integer = pick(random, "i32, i64");
    let float = pick(random, "f32, f64");
    let binary =
        |kind, operation| format!("{kind}.const 7; {kind}.const 3; {kind}.{operation}; drop");
    match random.below(8) {
        0 => binary(integer, pick(random, "add, mul, div_s, div_u, rem_s, rem_u, rotl, lt_s")),
        1 => binary(float, pick(random, "add, mul, div, min")),
        2 => format!("{float}.const 2; {float}.{}; drop", pick(random, "sqrt, ceil")),
        3 => format!(
            "{CHOICE}; {integer}.{}; drop",
            pick(random, "load, load8_s, load8_u, load16_s, load16_u")
        ),
        4 => format!(
            "{CHOICE}; {}; drop",
            pick(random, "f32.load, f64.load, i64.load32_s, i64.load32_u")
        ),
        5 => format!("{CHOICE}; {integer}.const 1; {integer}.store"),
        6 => format!(
            "i32.const 9; i32.const 5; {CHOICE}; memory.{}",
            pick(random, "fill, copy, init 0")
        ),
        _ => format!("{CHOICE}; memory.size; i32.const 9; i32.lt_u; i32.mul; memory.grow; drop"),
    }
}

fn module_text(pages: u64, functions: &[Function], code: impl Fn(&Function) -> String) -> String {
    let define = |function: &Function| {
        format!("(func (local {})\n{})\n", "i64 ".repeat(function.locals as usize), code(function))
    };
    format!(
        r#"(module (memory (export "memory") {pages}) (data "{DATA}") (table funcref (elem 0 1 2 3))
            (global $seed (mut i32) (i32.const 1)) (global $budget (mut i32) (i32.const 40))
            (global $size (mut i32) (i32.const 0)) (global $count (export "count") (mut i64) (i64.const 0))
            (export "call" (func 0)) {})"#,
        String::from_iter(functions.iter().map(define))
    )
}

/// Runs a module as it is, and returns its count.
fn run(text: &str) -> u64 {
    let mut store = Store::new(&Engine::default(), ());
    let module = Module::new(store.engine(), from_text(text)).expect("it is valid");
    let instance = Instance::new(&mut store, &module, &[]).expect("it has no imports");
    let call = instance.get_typed_func::<(), ()>(&store, "call").expect("it is exported");
    call.call(&mut store, ()).expect("it does not trap");
    let count = instance.get_global(&store, "count").expect("it is exported");
    count.get(&store).i64().expect("it is an i64").cast_unsigned()
}
