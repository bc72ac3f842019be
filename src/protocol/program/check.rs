//! Decides whether a module is a valid program (PG-1).
//!
//! We list the features of WebAssembly that are allowed, and do not rely on the engine's defaults.
//! Otherwise a new release of the engine would accept modules that older replicas refuse.

use crate::imports::{IMPORT_MODULE, Import};
use crate::limits::{
    MAX_FUNCTION_BYTES, MAX_FUNCTIONS, MAX_GLOBALS, MAX_LOCALS, MAX_METERED_INSTRUCTIONS,
    MAX_MODULE_BYTES, MAX_OPERANDS, MAX_PAGES, MAX_PARAMETERS, MAX_TABLE_ELEMENTS, MAX_TYPES,
    PAGE_BYTES,
};
use crate::{meter, prices};
use wasmparser::{
    BinaryReaderError, ConstExpr, DataKind, ElementItems, ElementKind, Export, ExternalKind,
    FuncType, FuncValidator, FunctionBody, MemoryType, Operator, Parser, Payload, TypeRef, ValType,
    ValidPayload, Validator, ValidatorResources, WasmFeatures,
};

pub(crate) const MEMORY_EXPORT: &str = "memory";
pub(crate) const CALL_EXPORT: &str = "call";
pub(crate) const INITIALIZE_EXPORT: &str = "_initialize";

/// What compilers emit by default. They need reference types only for their encoding of
/// `call_indirect`. Multiple results are missing, because one branch could then copy any number of
/// values for a fixed price.
const FEATURES: WasmFeatures = WasmFeatures::WASM1
    .union(WasmFeatures::BULK_MEMORY)
    .union(WasmFeatures::REFERENCE_TYPES)
    .union(WasmFeatures::SATURATING_FLOAT_TO_INT)
    .union(WasmFeatures::SIGN_EXTENSION);

/// Why a module cannot be a program.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidModuleError {
    #[error("it is no WebAssembly module: pass the .wasm file that the compiler has written")]
    NotWasm,
    #[error(
        "it is damaged, or uses a feature of WebAssembly that programs do not have ({})",
        .0.escape_debug()
    )]
    Malformed(String),
    #[error("it has {found} {what}, but the limit is {max}: {advice}")]
    TooLarge { what: &'static str, found: u64, max: u64, advice: &'static str },
    #[error(
        "it imports {module:?}.{name:?}, but a program can import only the functions of \
         \"{IMPORT_MODULE}\": build it without WASI and without bindings to JavaScript"
    )]
    UnknownImport { module: String, name: String },
    #[error(
        "it imports {0:?} twice, or with another signature than Quorate's: use a guest library"
    )]
    BadImport(&'static str),
    #[error("it does not export a memory with the name \"{MEMORY_EXPORT}\"")]
    NoMemory,
    #[error("it must export {0:?} as a function of its own, without parameters and results")]
    BadEntry(&'static str),
    #[error("it has a start function: export that as \"{INITIALIZE_EXPORT}\" instead")]
    StartFunction,
    #[error("it has several tables, or an instruction for tables or references at byte {0}")]
    Tables(usize),
    #[error("it has a segment outside its initial memory or its table: make that larger")]
    SegmentOutside,
    #[error("the engine cannot compile it ({})", .0.escape_debug())]
    Unusable(String),
}

impl From<BinaryReaderError> for InvalidModuleError {
    fn from(error: BinaryReaderError) -> InvalidModuleError {
        InvalidModuleError::Malformed(error.to_string())
    }
}

type Checked<T = ()> = Result<T, InvalidModuleError>;

/// What we need to know about a valid module.
#[derive(Default)]
pub(crate) struct Outline {
    pub(crate) globals: u32,
    pub(crate) initial_pages: u64,
    /// The pages beyond which the memory cannot grow.
    pub(crate) max_pages: u64,
    /// The functions that the module defines, in order.
    pub(crate) functions: Vec<FunctionOutline>,
    /// The indexes of the exported functions.
    pub(crate) call: Option<u32>,
    pub(crate) initialize: Option<u32>,
    /// The price of an instance.
    pub(crate) instance_work: u64,
}

pub(crate) struct FunctionOutline {
    /// Its local variables, and the most operands that it has at once.
    pub(crate) slots: u32,
    pub(crate) result: Option<ValType>,
}

#[derive(Default)]
struct Checker {
    outline: Outline,
    types: Vec<FuncType>,
    imports: Vec<Import>,
    /// The type of each function that the module defines.
    function_types: Vec<u32>,
    exports_memory: bool,
    table_elements: u64,
    metered_instructions: u64,
}

pub(crate) fn check(module: &[u8]) -> Checked<Outline> {
    if !Parser::is_core_wasm(module) {
        return Err(InvalidModuleError::NotWasm);
    }
    let advice = "build it for release, optimized for size and without debug information";
    require_at_most(module.len() as u64, MAX_MODULE_BYTES as u64, "bytes", advice)?;

    let mut parser = Parser::new(0);
    parser.set_features(FEATURES);
    let mut validator = Validator::new_with_features(FEATURES);
    let mut checker = Checker::default();
    for payload in parser.parse_all(module) {
        let payload = payload?;
        // The validator comes first, so all indexes that the checker follows exist.
        match validator.payload(&payload)? {
            ValidPayload::Func(function, body) => {
                checker.check_function(function.into_validator(Default::default()), &body)?;
            }
            _ => checker.check_section(payload)?,
        }
    }
    checker.finish()
}

fn require_at_most(found: u64, max: u64, what: &'static str, advice: &'static str) -> Checked {
    if found <= max {
        Ok(())
    } else {
        Err(InvalidModuleError::TooLarge { what, found, max, advice })
    }
}

/// A segment that does not fit would fail every call. A trial instance could not tell that from a
/// host that is short of memory.
fn require_inside(offset: &ConstExpr<'_>, length: u64, size: u64) -> Checked {
    match offset.get_operators_reader().read()? {
        Operator::I32Const { value } if u64::from(value.cast_unsigned()) + length <= size => Ok(()),
        _ => Err(InvalidModuleError::SegmentOutside),
    }
}

const OPTIMIZE: &str = "build it for release, optimized for size";

impl Checker {
    fn check_section(&mut self, section: Payload<'_>) -> Checked {
        match section {
            Payload::TypeSection(types) => {
                require_at_most(types.count().into(), MAX_TYPES.into(), "types", OPTIMIZE)?;
                self.types = types.into_iter_err_on_gc_types().collect::<Result<_, _>>()?;
                let most = self.types.iter().map(|signature| signature.params().len()).max();
                let most = most.unwrap_or(0) as u64;
                let advice = "pass a pointer to a structure";
                require_at_most(most, MAX_PARAMETERS as u64, "parameters in one function", advice)?;
            }
            Payload::ImportSection(imports) => {
                imports.into_iter().try_for_each(|import| self.check_import(&import?))?;
            }
            Payload::FunctionSection(functions) => {
                let count = functions.count().into();
                require_at_most(count, MAX_FUNCTIONS.into(), "functions", OPTIMIZE)?;
                self.add_items(count);
                self.function_types = functions.into_iter().collect::<Result<_, _>>()?;
            }
            Payload::TableSection(tables) if tables.count() > 1 => {
                return Err(InvalidModuleError::Tables(tables.range().start));
            }
            Payload::TableSection(tables) => {
                for table in tables {
                    let elements = table?.ty.initial;
                    require_at_most(elements, MAX_TABLE_ELEMENTS, "table elements", OPTIMIZE)?;
                    self.table_elements = elements;
                    self.add_items(elements);
                }
            }
            Payload::MemorySection(memories) => {
                memories.into_iter().try_for_each(|memory| self.check_memory(&memory?))?;
            }
            Payload::GlobalSection(globals) => {
                let count = globals.count();
                require_at_most(count.into(), MAX_GLOBALS.into(), "globals", OPTIMIZE)?;
                self.add_items(count.into());
                self.outline.globals = count;
            }
            Payload::ExportSection(exports) => {
                exports.into_iter().try_for_each(|export| self.check_export(&export?))?;
            }
            // It would run inside the engine's instantiation, which cannot be suspended.
            Payload::StartSection { .. } => return Err(InvalidModuleError::StartFunction),
            Payload::ElementSection(segments) => {
                for segment in segments {
                    let segment = segment?;
                    let elements = match segment.items {
                        ElementItems::Functions(functions) => functions.count(),
                        ElementItems::Expressions(_, expressions) => expressions.count(),
                    };
                    if let ElementKind::Active { offset_expr, .. } = &segment.kind {
                        require_inside(offset_expr, elements.into(), self.table_elements)?;
                    }
                    self.add_items(1 + u64::from(elements));
                }
            }
            Payload::DataSection(segments) => {
                for segment in segments {
                    let segment = segment?;
                    let bytes = segment.data.len() as u64;
                    if let DataKind::Active { offset_expr, .. } = &segment.kind {
                        let memory_bytes = self.outline.initial_pages * PAGE_BYTES;
                        require_inside(offset_expr, bytes, memory_bytes)?;
                    }
                    self.add_items(1);
                    self.outline.instance_work += bytes * prices::BYTE;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn add_items(&mut self, count: u64) {
        self.outline.instance_work += count * prices::INSTANCE_ITEM;
    }

    fn check_import(&mut self, wanted: &wasmparser::Import<'_>) -> Checked {
        let known = Import::named(wanted.name).filter(|_| wanted.module == IMPORT_MODULE);
        let (Some(import), TypeRef::Func(index)) = (known, wanted.ty) else {
            let module = wanted.module.chars().take(64).collect();
            let name = wanted.name.chars().take(64).collect();
            return Err(InvalidModuleError::UnknownImport { module, name });
        };
        let signature = &self.types[index as usize];
        let fits = signature.params() == vec![ValType::I32; import.parameters()]
            && signature.results() == import.result().as_slice();
        if !fits || self.imports.contains(&import) {
            return Err(InvalidModuleError::BadImport(import.name()));
        }
        self.imports.push(import);
        Ok(())
    }

    fn check_memory(&mut self, memory: &MemoryType) -> Checked {
        let bytes = memory.initial * PAGE_BYTES;
        let advice = "reduce its stack and its static data";
        require_at_most(bytes, MAX_PAGES * PAGE_BYTES, "bytes of initial memory", advice)?;
        self.outline.initial_pages = memory.initial;
        self.outline.max_pages = memory.maximum.unwrap_or(MAX_PAGES).min(MAX_PAGES);
        Ok(())
    }

    /// Other exports than ours are ignored, because linkers add some.
    fn check_export(&mut self, export: &Export<'_>) -> Checked {
        match export.name {
            MEMORY_EXPORT => self.exports_memory = export.kind == ExternalKind::Memory,
            CALL_EXPORT => self.outline.call = Some(self.check_entry(export, CALL_EXPORT)?),
            INITIALIZE_EXPORT => {
                self.outline.initialize = Some(self.check_entry(export, INITIALIZE_EXPORT)?);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_entry(&self, export: &Export<'_>, name: &'static str) -> Checked<u32> {
        let defined = (export.index as usize).checked_sub(self.imports.len());
        let defined = defined.filter(|_| export.kind == ExternalKind::Func);
        let is_plain = |function: usize| {
            let signature = self.signature(function);
            signature.params().is_empty() && signature.results().is_empty()
        };
        defined
            .is_some_and(is_plain)
            .then_some(export.index)
            .ok_or(InvalidModuleError::BadEntry(name))
    }

    fn signature(&self, defined_function: usize) -> &FuncType {
        &self.types[self.function_types[defined_function] as usize]
    }

    /// The limits of locals, operands and depth together keep the stack far below the engine's own
    /// limit, which depends on how it translates a function.
    fn check_function(
        &mut self,
        mut validator: FuncValidator<ValidatorResources>,
        body: &FunctionBody<'_>,
    ) -> Checked {
        let advice = "split that function, or keep the compiler from inlining so much";
        let bytes = body.range().len() as u64;
        require_at_most(bytes, MAX_FUNCTION_BYTES as u64, "bytes in one function", advice)?;

        validator.read_locals(&mut body.get_binary_reader())?;
        let locals = validator.len_locals();
        require_at_most(locals.into(), MAX_LOCALS.into(), "locals in one function", advice)?;

        let mut most_operands = 0;
        let mut instructions = body.get_operators_reader()?;
        while !instructions.eof() {
            let (instruction, offset) = instructions.read_with_offset()?;
            validator.op(offset, &instruction)?;
            if concerns_tables(&instruction) {
                return Err(InvalidModuleError::Tables(offset));
            }
            self.metered_instructions += u64::from(meter::adds_code_for(&instruction));
            most_operands = most_operands.max(validator.operand_stack_height());
        }
        let what = "operands in one function";
        require_at_most(most_operands.into(), MAX_OPERANDS.into(), what, advice)?;
        validator.finish(instructions.original_position())?;

        let result = self.signature(self.outline.functions.len()).results().first().copied();
        self.outline.functions.push(FunctionOutline { slots: locals + most_operands, result });
        Ok(())
    }

    fn finish(mut self) -> Checked<Outline> {
        if !self.exports_memory {
            return Err(InvalidModuleError::NoMemory);
        }
        if self.outline.call.is_none() {
            return Err(InvalidModuleError::BadEntry(CALL_EXPORT));
        }
        let what = "branches and bulk instructions";
        require_at_most(self.metered_instructions, MAX_METERED_INSTRUCTIONS, what, OPTIMIZE)?;
        self.outline.instance_work += prices::INSTANCE + self.outline.initial_pages * prices::PAGE;
        Ok(self.outline)
    }
}

/// No compiler that we know needs these instructions, and some of them would need a price for each
/// element.
fn concerns_tables(instruction: &Operator<'_>) -> bool {
    use Operator::*;
    matches!(
        instruction,
        TableGet { .. }
            | TableSet { .. }
            | TableSize { .. }
            | TableGrow { .. }
            | TableFill { .. }
            | TableCopy { .. }
            | TableInit { .. }
            | ElemDrop { .. }
            | RefNull { .. }
            | RefIsNull
            | RefFunc { .. }
    )
}
