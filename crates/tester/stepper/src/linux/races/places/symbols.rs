//! What the name of a function says about it.

/// Leaves out what the toolchains of C, C++ and Rust link into a program. Templates and generics stay,
/// because they work on the program's data.
pub(super) fn is_own(symbol: &str) -> bool {
    let parts = ["__sanitizer", "__tsan", "__asan", "__lsan", "__ubsan", "gimli", "addr2line", "miniz_oxide"];
    let of_rust = ["rustc_demangle", "backtrace_rs", "4core3fmt", "core..fmt", "panicking", "drop_in_place"];
    let is_mangled = symbol.starts_with("_Z") || symbol.starts_with("_R");
    (is_mangled || !symbol.starts_with('_')) && !parts.iter().chain(&of_rust).any(|it| symbol.contains(it))
}

/// Whether a function is from the standard library of C++ or Rust. Those that start a thread or call a
/// closure do not count, because an optimised build has the author's code in them.
pub(super) fn is_template(symbol: &str) -> bool {
    let begins = |text: &str, prefixes: &[&str]| prefixes.iter().any(|it| text.starts_with(it));
    let of_cpp = ["_ZSt", "_ZNSt", "_ZNKSt", "_ZNSa", "_ZN9__gnu_cxx", "_ZNK9__gnu_cxx", "_Znw", "_Zdl"];
    let crates = ["4core", "3std", "5alloc", "9hashbrown"];
    let types = ["core..", "std..", "alloc..", "hashbrown..", "T$u20$", "I$u20$"];
    let is_of_rust = match (symbol.strip_prefix("_ZN"), symbol.strip_prefix("_R")) {
        (Some(path), _) => {
            let implementor = path.trim_start_matches(|it: char| it.is_ascii_digit()).strip_prefix("_$LT$");
            begins(path, &crates) || implementor.is_some_and(|it| begins(it, &types))
        }
        // The first crate's name follows its hash.
        (_, Some(path)) => {
            path.split_once("Cs").and_then(|it| it.1.split_once('_')).is_some_and(|it| begins(it.1, &crates))
        }
        _ => false,
    };
    (begins(symbol, &of_cpp) || symbol.contains("__gthread") || is_of_rust)
        && !["_M_run", "_M_invoke", "short_backtrace", "call_once"].iter().any(|it| symbol.contains(it))
}

/// Whether such a function may take a lock, wait, or use an atomic variable.
pub(super) fn synchronises(symbol: &str) -> bool {
    ["atomic", "lock", "mutex", "condition_variable", "condvar", "mpsc"].iter().any(|it| symbol.contains(it))
}

/// Whether a function belongs to a library that replaces others for a test, or checks their integrity.
pub(super) fn inspects_code(symbol: &str) -> bool {
    let prefixes =
        ["github.com/bytedance/mockey", "github.com/tencent/goom", "BORINGSSL_integrity_test", "FIPS_incore"];
    prefixes.iter().any(|it| symbol.starts_with(it))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_template_is_told_from_a_function_that_only_uses_one() {
        let templates = [
            "_ZNKSt6atomicIbE4loadESt12memory_order",
            "_ZL20__gthread_mutex_lockP15pthread_mutex_t",
            "_RNvMNtNtCsgJ2v8b1Xyz_3std6thread2idNtB2_8ThreadId3new",
            "_ZN4core4sync6atomic10atomic_add17h1E",
            "_ZN69_$LT$alloc..sync..Arc$LT$T$GT$$u20$as$u20$core..ops..deref..Deref$GT$5deref17h1E",
        ];
        let authored = [
            "_ZN4PoolI3AddE6submitESt6vectorIiE",
            "_ZL4workv",
            "_ZNSt6thread11_State_implINS_8_InvokerISt5tupleIJZ4mainEUlvE_EEEEE6_M_runEv",
            "_ZN55_$LT$lab..Guard$u20$as$u20$core..ops..drop..Drop$GT$4drop17h1E",
            "_RNvCs15kBYyAo9fc_3lab4work",
            "main",
        ];
        assert_eq!(templates.map(super::is_template), [true; 5]);
        assert_eq!(authored.map(super::is_template), [false; 6]);
    }
}
