//! Generates WebAssembly modules. None may make the engine panic or fail, and the code that counts
//! a module's work must not change what the module computes (PG-4).

#![no_main]

use libfuzzer_sys::arbitrary::Unstructured;
use quorate_core::types::Timestamp;
use quorate_program::{Call, CallEnding, CallFailure, InvalidModuleError, LocalHost, Program, samples};
use wasm_encoder::{ExportKind, ExportSection, RawSection};
use wasmi::{Engine, Instance, Module, Store, TrapCode, Val};
use wasmparser::{ExternalKind, Parser, Payload};

/// Enough for loops, and little enough for many runs.
const WORK: i64 = 2_000_000;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Some((mode, bytes)) = bytes.split_first() else { return };
    match mode % 8 {
        0 => drop(compile(&[b"\0asm\x01\0\0\0", bytes].concat())),
        1..=3 => generate(bytes, true).into_iter().for_each(|module| call_twice(&module)),
        _ => generate(bytes, false).into_iter().for_each(|module| compare_with_original(&module)),
    }
});

fn generate(bytes: &[u8], has_imports: bool) -> Option<Vec<u8>> {
    let mut source = Unstructured::new(bytes);
    let config = wasm_smith::Config {
        available_imports: has_imports.then(|| samples::module("", "")),
        exports: Some(samples::from_text(r#"(module (func (export "call")))"#)),
        max_imports: 0,
        min_memories: 1,
        max_memories: 1,
        max_memory32_bytes: 4 << 16,
        max_tables: 1,
        max_table_elements: 100,
        allow_start_export: false,
        // Otherwise most modules would trap after a few instructions.
        disallow_traps: source.ratio(3, 4).ok()?,
        reference_types_enabled: source.ratio(1, 8).ok()?,
        bulk_memory_enabled: source.ratio(1, 2).ok()?,
        exceptions_enabled: false,
        extended_const_enabled: false,
        gc_enabled: false,
        memory64_enabled: false,
        multi_value_enabled: false,
        relaxed_simd_enabled: false,
        simd_enabled: false,
        tail_call_enabled: false,
        threads_enabled: false,
        wide_arithmetic_enabled: false,
        ..Default::default()
    };
    let module = wasm_smith::Module::new(config, &mut source).ok()?;
    Some(export_state(&module.to_bytes()))
}

/// Exports the memory, and each global under its index.
fn export_state(module: &[u8]) -> Vec<u8> {
    let mut out = wasm_encoder::Module::new();
    let mut globals = 0;
    for payload in Parser::new(0).parse_all(module).map(|payload| payload.expect("it is valid")) {
        if let Payload::GlobalSection(section) = &payload {
            globals = section.count();
        }
        if let Payload::ExportSection(own) = payload {
            let mut exports = ExportSection::new();
            exports.export("memory", ExportKind::Memory, 0);
            for export in own.into_iter().flatten() {
                if (export.name, export.kind) == ("call", ExternalKind::Func) {
                    exports.export("call", ExportKind::Func, export.index);
                }
            }
            for index in 0..globals {
                exports.export(&index.to_string(), ExportKind::Global, index);
            }
            out.section(&exports);
        } else if let Some((id, range)) = payload.as_section() {
            out.section(&RawSection { id, data: &module[range] });
        }
    }
    out.finish()
}

/// Our own checks must refuse all that the engine would.
fn compile(module: &[u8]) -> Option<Program> {
    match Program::compile(module) {
        Err(InvalidModuleError::Unusable(reason)) => panic!("{reason}"),
        compiled => compiled.ok(),
    }
}

fn call_twice(module: &[u8]) {
    let Some(program) = compile(module) else { return };
    let caller = "acme".parse().expect("a name");
    let run = || {
        let mut host = LocalHost { keys: [(vec![0], vec![7; 9])].into(), ..LocalHost::default() };
        let ending = program.call(Call { input: b"in", caller: &caller, time: Timestamp(1) }, &mut host);
        (ending, host.work)
    };
    let first = run();
    assert_ne!(first.0, CallEnding::Failed(CallFailure::Engine));
    // An endless loop takes long, and is the same each time.
    if first.0 != CallEnding::Failed(CallFailure::OutOfWork) {
        assert_eq!(run(), first);
    }
}

/// What a call has left behind.
#[derive(PartialEq)]
struct Remains {
    trap: Option<TrapCode>,
    memory: Vec<u8>,
    /// Their bits.
    globals: Vec<u64>,
}

fn compare_with_original(module: &[u8]) {
    if compile(module).is_none() {
        return;
    }
    let metered = Program::metered_module(module).expect("it has compiled");
    let mut metered = run(&export_state(&metered), true);
    let [work, stop, _depth, _operand] = *metered.globals.last_chunk().expect("the meter's globals");
    if work.cast_signed() < 0 || stop != 0 {
        return;
    }
    metered.globals.truncate(metered.globals.len() - 4);
    // The metered module has ended within its limits, so the original one ends, too.
    assert!(run(module, false) == metered, "the meter has changed what the module computes");
}

fn run(module: &[u8], is_metered: bool) -> Remains {
    let engine = Engine::new(wasmi::Config::default().set_max_stack_height(1 << 30));
    let module = Module::new(&engine, module).expect("a valid module");
    let mut store = Store::new(&engine, ());
    let instance = Instance::new(&mut store, &module, &[]).expect("it has compiled");
    let global = |index: u32| instance.get_global(&store, &index.to_string());
    let globals = Vec::from_iter((0..).map_while(global));
    if is_metered {
        globals[globals.len() - 4].set(&mut store, Val::I64(WORK)).expect("the counter");
    }
    let call = instance.get_typed_func::<(), ()>(&store, "call").expect("it is exported");
    let trap = call.call(&mut store, ()).err().map(|error| error.as_trap_code().expect("a trap"));
    let bits = globals.iter().map(|global| match global.get(&store) {
        Val::I32(value) => value.cast_unsigned().into(),
        Val::I64(value) => value.cast_unsigned(),
        Val::F32(value) => value.to_bits().into(),
        Val::F64(value) => value.to_bits(),
        _ => 0,
    });
    let memory = instance.get_memory(&store, "memory").expect("it is exported");
    Remains { trap, memory: memory.data(&store).to_vec(), globals: bits.collect() }
}
