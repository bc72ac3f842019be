//! Rewrites a module so that it counts its own work, and enforces its own limits (PG-4).
//!
//! The module gets four more globals. It was validated without them, so its own code cannot name
//! them. The added code is ordinary WebAssembly, which counts the same in any engine.
//!
//! A **run** is a sequence of instructions into which no branch leads. Each run begins by paying
//! for all its instructions, and traps if that leaves the counter negative:
//!
//! ```text
//! loop                        loop
//!                               work -= 12 + 4 + 4; if work < 0 { trap }
//!   local.get 0       =>        local.get 0
//!   br_if 0                     br_if 0
//!                               work -= 12 + 4; if work < 0 { trap }
//! end                         end
//! ```

use crate::check::{CALL_EXPORT, FunctionOutline, INITIALIZE_EXPORT, MEMORY_EXPORT, Outline};
use crate::limits::MAX_DEPTH;
use crate::prices;
use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, ExportKind, ExportSection, GlobalSection, GlobalType,
    InstructionSink, Module, RawSection, ValType,
};
use wasmparser::{BinaryReaderError, FunctionBody, GlobalSectionReader, Operator, Parser, Payload};

/// The exported global with the work that is left. The host sets it.
pub(crate) const WORK_EXPORT: &str = "work";

/// The exported global that tells a [`Stop`] from the module's own `unreachable`.
pub(crate) const STOP_EXPORT: &str = "stop";

/// A limit at which the added code traps.
#[derive(Clone, Copy)]
pub(crate) enum Stop {
    TooDeep = 1,
    OutOfMemory = 2,
}

/// Writes the added code.
struct Meter {
    // The indexes of the added globals.
    work: u32,
    stop: u32,
    depth: u32,
    /// Holds the top operand while it is paid for.
    operand: u32,
    max_pages: u64,
}

/// Returns the module with the added code. It must have passed the checks.
pub(crate) fn add_meter(module: &[u8], outline: &Outline) -> Result<Vec<u8>, BinaryReaderError> {
    let meter = Meter::new(outline);
    let mut metered = Module::new();
    let mut globals = GlobalSection::new();
    let mut code = CodeSection::new();
    for payload in Parser::new(0).parse_all(module) {
        match payload? {
            Payload::CustomSection(_) | Payload::CodeSectionStart { .. } => {}
            Payload::GlobalSection(own) => copy_globals(module, own, &mut globals)?,
            // Every program has exports, and their section follows that of the globals.
            Payload::ExportSection(_) => {
                Meter::declare_globals(&mut globals);
                metered.section(&globals).section(&meter.exports(outline));
            }
            Payload::CodeSectionEntry(body) => {
                let function = &outline.functions[code.len() as usize];
                code.raw(&meter.rewrite_function(module, &body, function)?);
                if code.len() as usize == outline.functions.len() {
                    metered.section(&code);
                }
            }
            other => {
                if let Some((id, range)) = other.as_section() {
                    metered.section(&RawSection { id, data: &module[range] });
                }
            }
        }
    }
    Ok(metered.finish())
}

fn copy_globals(
    module: &[u8],
    own: GlobalSectionReader<'_>,
    globals: &mut GlobalSection,
) -> Result<(), BinaryReaderError> {
    for global in own.into_iter_with_offsets() {
        let (start, global) = global?;
        let end = global.init_expr.get_binary_reader().range().end;
        globals.raw(&module[start..end]);
    }
    Ok(())
}

impl Meter {
    fn new(outline: &Outline) -> Meter {
        let first = outline.globals;
        Meter {
            work: first,
            stop: first + 1,
            depth: first + 2,
            operand: first + 3,
            max_pages: outline.max_pages,
        }
    }

    fn declare_globals(globals: &mut GlobalSection) {
        let variable = |val_type| GlobalType { val_type, mutable: true, shared: false };
        globals.global(variable(ValType::I64), &ConstExpr::i64_const(0));
        for _ in ["stop", "depth", "operand"] {
            globals.global(variable(ValType::I32), &ConstExpr::i32_const(0));
        }
    }

    /// The module's other exports are dropped. Their names could collide with ours.
    fn exports(&self, outline: &Outline) -> ExportSection {
        let mut exports = ExportSection::new();
        exports.export(MEMORY_EXPORT, ExportKind::Memory, 0);
        exports.export(WORK_EXPORT, ExportKind::Global, self.work);
        exports.export(STOP_EXPORT, ExportKind::Global, self.stop);
        for (name, index) in [(CALL_EXPORT, outline.call), (INITIALIZE_EXPORT, outline.initialize)]
        {
            if let Some(index) = index {
                exports.export(name, ExportKind::Func, index);
            }
        }
        exports
    }

    fn rewrite_function(
        &self,
        module: &[u8],
        body: &FunctionBody<'_>,
        function: &FunctionOutline,
    ) -> Result<Vec<u8>, BinaryReaderError> {
        let mut instructions = body.get_operators_reader()?;
        let locals = &module[body.range().start..instructions.original_position()];
        let mut out = locals.to_vec();

        // The body becomes a block, which its own `end` closes. A branch out of the function then
        // leads behind that block, where the depth is restored.
        self.enter_function(&mut out);
        InstructionSink::new(&mut out).block(block_type(function.result));

        let mut run = Vec::new();
        let mut price = prices::FUNCTION + u64::from(function.slots) * prices::SLOT;
        while !instructions.eof() {
            let (instruction, start) = instructions.read_with_offset()?;
            self.prepare_for(&instruction, &mut run);
            run.extend(&module[start..instructions.original_position()]);
            price += prices::of_instruction(&instruction);
            if ends_run(&instruction) {
                self.pay(prices::RUN + price, &mut out);
                out.append(&mut run);
                price = 0;
            }
        }

        self.leave_function(&mut out);
        InstructionSink::new(&mut out).end();
        Ok(out)
    }

    /// Adds what must come directly before an instruction.
    fn prepare_for(&self, instruction: &Operator<'_>, out: &mut Vec<u8>) {
        match instruction {
            Operator::Return => self.leave_function(out),
            Operator::MemoryFill { .. }
            | Operator::MemoryCopy { .. }
            | Operator::MemoryInit { .. } => {
                InstructionSink::new(out).global_set(self.operand);
                self.pay_for_operand(prices::BYTE, out);
            }
            Operator::MemoryGrow { .. } => {
                InstructionSink::new(out).global_set(self.operand);
                self.require_room_to_grow(out);
                self.pay_for_operand(prices::GROWN_PAGE, out);
            }
            _ => {}
        }
    }

    fn pay(&self, price: u64, out: &mut Vec<u8>) {
        InstructionSink::new(out).global_get(self.work).i64_const(price.cast_signed());
        self.subtract_from_work(out);
    }

    /// Pays for each unit of the saved operand, and puts that back on the stack.
    fn pay_for_operand(&self, unit_price: u64, out: &mut Vec<u8>) {
        let mut code = InstructionSink::new(out);
        code.global_get(self.work);
        code.global_get(self.operand).i64_extend_i32_u();
        code.i64_const(unit_price.cast_signed()).i64_mul();
        self.subtract_from_work(out);
        InstructionSink::new(out).global_get(self.operand);
    }

    /// Expects the work that is left and a price on the stack.
    fn subtract_from_work(&self, out: &mut Vec<u8>) {
        let mut code = InstructionSink::new(out);
        code.i64_sub().global_set(self.work);
        code.global_get(self.work).i64_const(0).i64_lt_s();
        code.if_(BlockType::Empty).unreachable().end();
    }

    /// WebAssembly lets `memory.grow` fail at the engine's discretion, and a program could tell.
    /// Here it succeeds, or the call ends.
    fn require_room_to_grow(&self, out: &mut Vec<u8>) {
        let max_pages = i32::try_from(self.max_pages).expect("the check has limited them");
        let mut code = InstructionSink::new(out);
        code.global_get(self.operand);
        code.i32_const(max_pages).memory_size(0).i32_sub();
        code.i32_gt_u();
        self.stop_if(Stop::OutOfMemory, out);
    }

    fn enter_function(&self, out: &mut Vec<u8>) {
        let mut code = InstructionSink::new(out);
        code.global_get(self.depth).i32_const(1).i32_add().global_set(self.depth);
        code.global_get(self.depth).i32_const(MAX_DEPTH.cast_signed()).i32_gt_u();
        self.stop_if(Stop::TooDeep, out);
    }

    fn leave_function(&self, out: &mut Vec<u8>) {
        let mut code = InstructionSink::new(out);
        code.global_get(self.depth).i32_const(1).i32_sub().global_set(self.depth);
    }

    /// Expects a condition on the stack.
    fn stop_if(&self, stop: Stop, out: &mut Vec<u8>) {
        let mut code = InstructionSink::new(out);
        code.if_(BlockType::Empty);
        code.i32_const(stop as i32).global_set(self.stop).unreachable();
        code.end();
    }
}

/// Whether the meter adds code for an instruction.
pub(crate) fn adds_code_for(instruction: &Operator<'_>) -> bool {
    use Operator::*;
    let is_bulk = matches!(instruction, MemoryFill { .. } | MemoryCopy { .. } | MemoryInit { .. });
    is_bulk || matches!(instruction, Return | MemoryGrow { .. }) || ends_run(instruction)
}

/// Whether the next instruction may be reached or skipped by a branch.
fn ends_run(instruction: &Operator<'_>) -> bool {
    use Operator::*;
    matches!(instruction, Loop { .. } | If { .. } | Else | End | BrIf { .. })
}

fn block_type(result: Option<wasmparser::ValType>) -> BlockType {
    use wasmparser::ValType as Parsed;
    BlockType::Result(match result {
        None => return BlockType::Empty,
        Some(Parsed::I32) => ValType::I32,
        Some(Parsed::I64) => ValType::I64,
        Some(Parsed::F32) => ValType::F32,
        Some(Parsed::F64) => ValType::F64,
        Some(Parsed::V128) => ValType::V128,
        Some(Parsed::FUNCREF) => ValType::FUNCREF,
        Some(Parsed::Ref(_)) => ValType::EXTERNREF,
    })
}
