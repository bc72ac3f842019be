//! Runs a metered module with wasmi. No other file knows the engine.
//!
//! The replica's meter stops an operation by unwinding, and unwinding through wasmi can abort the
//! process. So no import does its work inside the engine. It only *suspends* the program, and the
//! loop in [`Instance::run`] serves it and resumes.

use crate::check::{self, CALL_EXPORT, INITIALIZE_EXPORT, InvalidModuleError, MEMORY_EXPORT};
use crate::imports::{Environment, IMPORT_MODULE, Import, ImportCall, Served};
use crate::limits::{MAX_DEPTH, PAGE_BYTES};
use crate::meter::{self, STOP_EXPORT, Stop, WORK_EXPORT};
use crate::{Call, CallEnding, CallFailure, Host};
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use wasmi::errors::HostError;
use wasmi::{
    CompilationMode, Config, Engine, Error, FuncType, Global, Linker, Memory, Module, Store,
    StoreLimits, StoreLimitsBuilder, TrapCode, TypedFunc, TypedResumableCall, Val, ValType,
};

/// A valid module, ready to be called any number of times, also by several threads.
pub struct Program {
    module: Module,
    linker: Linker<StoreLimits>,
    instance_work: u64,
    initial_pages: u64,
}

impl Program {
    pub fn compile(module: &[u8]) -> Result<Program, InvalidModuleError> {
        let outline = check::check(module)?;
        let metered = meter::add_meter(module, &outline)?;
        let compiled = catch_panic(|| {
            // An engine never frees the code that it has compiled, so each program has its own.
            let engine = Engine::new(&configuration());
            Ok::<_, Error>(Program {
                module: Module::new(&engine, &metered)?,
                linker: linker(&engine)?,
                instance_work: outline.instance_work,
                initial_pages: outline.initial_pages,
            })
        });
        let compiled = compiled.unwrap_or_else(|| Err(Error::new("the engine has panicked")));
        compiled.map_err(|error| {
            let reason = error.to_string();
            stop_if_out_of_memory(&reason);
            InvalidModuleError::Unusable(reason)
        })
    }

    /// The module with the code that counts its work, for running it in another engine.
    #[cfg(any(test, feature = "testing"))]
    pub fn metered_module(module: &[u8]) -> Result<Vec<u8>, InvalidModuleError> {
        Ok(meter::add_meter(module, &check::check(module)?)?)
    }

    /// The work of every call before its first instruction.
    pub fn instance_work(&self) -> u64 {
        self.instance_work
    }

    pub fn initial_memory_bytes(&self) -> u64 {
        self.initial_pages * PAGE_BYTES
    }

    pub fn call(&self, call: Call<'_>, host: &mut dyn Host) -> CallEnding {
        self.try_call(&mut Environment::new(call, host)).unwrap_or_else(CallEnding::Failed)
    }

    fn try_call(&self, environment: &mut Environment<'_>) -> Result<CallEnding, CallFailure> {
        environment.pay(self.instance_work)?;
        let mut instance = self.instantiate().unwrap_or_else(|_| lacks_memory());
        for function in [instance.initialize, Some(instance.call)].into_iter().flatten() {
            if let Some(ending) = instance.run(function, environment)? {
                return Ok(ending);
            }
        }
        Ok(environment.accept(Vec::new()))
    }

    /// The checks leave only one cause of failure: a lack of memory.
    fn instantiate(&self) -> Result<Instance, Error> {
        // The module limits its own memory. So growth can fail only on this host, and the program
        // must not see that.
        let limits = StoreLimitsBuilder::new().trap_on_grow_failure(true).build();
        let mut store = Store::new(self.module.engine(), limits);
        store.limiter(|limits| limits);
        let instance = self.linker.instantiate_and_start(&mut store, &self.module)?;
        let global = |name| instance.get_global(&store, name).expect("the meter exports it");
        Ok(Instance {
            memory: instance.get_memory(&store, MEMORY_EXPORT).expect("the meter exports it"),
            work: global(WORK_EXPORT),
            stop: global(STOP_EXPORT),
            initialize: instance.get_typed_func(&store, INITIALIZE_EXPORT).ok(),
            call: instance.get_typed_func(&store, CALL_EXPORT)?,
            store,
        })
    }
}

/// Stops this replica. The others have the memory, so any result that we gave would differ from
/// theirs.
fn lacks_memory() -> ! {
    panic!("this host has no memory left for a program")
}

/// The engine reports some failed allocations only in words.
fn stop_if_out_of_memory(reason: &str) {
    if reason.contains("out of system memory") {
        lacks_memory();
    }
}

/// Returns none if the engine panics. A bug of the engine would be the same on all replicas, and at
/// each of their restarts. The caller drops what the engine has worked on.
pub(crate) fn catch_panic<T>(engine: impl FnOnce() -> T) -> Option<T> {
    let outcome = panic::catch_unwind(AssertUnwindSafe(engine));
    if let Some(message) = outcome.as_ref().err().and_then(|panic| panic.downcast_ref::<String>()) {
        stop_if_out_of_memory(message);
    }
    outcome.ok()
}

fn configuration() -> Config {
    let mut config = Config::default();
    // Otherwise the first call of a function could fail where later ones do not.
    config.compilation_mode(CompilationMode::Eager);
    // The module reaches its own limits long before these.
    config.set_max_recursion_depth(2 * MAX_DEPTH as usize);
    config.set_max_stack_height(1 << 30);
    config
}

/// Defines each import as a function that suspends the program.
fn linker(engine: &Engine) -> Result<Linker<StoreLimits>, Error> {
    let mut linker = Linker::new(engine);
    for import in Import::ALL {
        let result = import.result().map(|result| match result {
            wasmparser::ValType::I64 => ValType::I64,
            _ => ValType::I32,
        });
        let signature = FuncType::new(vec![ValType::I32; import.parameters()], result);
        linker.func_new(IMPORT_MODULE, import.name(), signature, move |_, given, _| {
            let argument = |index: usize| given.get(index).and_then(Val::i32).unwrap_or(0);
            let arguments = std::array::from_fn(|index| argument(index).cast_unsigned() as usize);
            Err(Error::host(ImportCall { import, arguments }))
        })?;
    }
    Ok(linker)
}

impl HostError for ImportCall {}

impl fmt::Display for ImportCall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "a call of the import {}", self.import.name())
    }
}

/// The memory and the globals of one call.
struct Instance {
    store: Store<StoreLimits>,
    memory: Memory,
    work: Global,
    stop: Global,
    initialize: Option<TypedFunc<(), ()>>,
    call: TypedFunc<(), ()>,
}

impl Instance {
    /// Runs an exported function. Returns none if it returns without ending the call.
    fn run(
        &mut self,
        function: TypedFunc<(), ()>,
        environment: &mut Environment<'_>,
    ) -> Result<Option<CallEnding>, CallFailure> {
        let mut pause = self.advance(environment, |store| function.call_resumable(store, ()))?;
        while let TypedResumableCall::HostTrap(suspended) = pause {
            let call = *suspended.host_error().downcast_ref().ok_or(CallFailure::Engine)?;
            let result = match environment.serve(call, self.memory.data_mut(&mut self.store))? {
                Served::Continue => None,
                Served::Length(length) => Some(Val::I32(length)),
                Served::Verdict(is_valid) => Some(Val::I32(is_valid.into())),
                Served::Time(time) => Some(Val::I64(time)),
                Served::End(ending) => return Ok(Some(ending)),
            };
            pause =
                self.advance(environment, |store| suspended.resume(store, result.as_slice()))?;
        }
        Ok(None)
    }

    /// Lets the engine run until the program returns, traps or calls an import. Then pays for that.
    fn advance(
        &mut self,
        environment: &mut Environment<'_>,
        engine: impl FnOnce(&mut Store<StoreLimits>) -> Result<TypedResumableCall<()>, Error>,
    ) -> Result<TypedResumableCall<()>, CallFailure> {
        let before = environment.work_left().cast_signed();
        self.work.set(&mut self.store, Val::I64(before)).expect("the counter is a mutable i64");

        let outcome = catch_panic(|| engine(&mut self.store));

        let after = self.work.get(&self.store).i64().expect("the counter is an i64");
        environment.pay(before.abs_diff(after))?;
        outcome.ok_or(CallFailure::Engine)?.map_err(|error| self.explain(&error))
    }

    /// Related traps share a failure, because engines differ in which of them they check first.
    fn explain(&self, error: &Error) -> CallFailure {
        let has_stopped = |stop: Stop| self.stop.get(&self.store).i32() == Some(stop as i32);
        let Some(trap) = error.as_trap_code() else { return CallFailure::Engine };
        match trap {
            _ if has_stopped(Stop::TooDeep) => CallFailure::TooDeep,
            _ if has_stopped(Stop::OutOfMemory) => CallFailure::OutOfMemory,
            TrapCode::UnreachableCodeReached => CallFailure::Unreachable,
            TrapCode::MemoryOutOfBounds => CallFailure::BadAddress,
            TrapCode::IntegerDivisionByZero
            | TrapCode::IntegerOverflow
            | TrapCode::BadConversionToInteger => CallFailure::Arithmetic,
            TrapCode::TableOutOfBounds | TrapCode::IndirectCallToNull | TrapCode::BadSignature => {
                CallFailure::BadFunctionPointer
            }
            TrapCode::OutOfSystemMemory | TrapCode::GrowthOperationLimited => lacks_memory(),
            TrapCode::StackOverflow | TrapCode::OutOfFuel => CallFailure::Engine,
        }
    }
}
