//! Names a hung test of Java by the stack of its thread, since the runners write their XML only afterwards.

/// `calls` are the methods on a stack with their classes, from the innermost on. The name is that of the
/// runner's XML, without the test's parameters.
pub(crate) fn running_test(calls: &[String]) -> Option<String> {
    let is_in = |call: &str, starts: &[&str]| starts.iter().any(|it| call.starts_with(it));
    let invoker = calls.iter().position(|call| INVOKERS.contains(&call.as_str()))?;
    // The same invokers call the methods that set a test up.
    let caller = calls[invoker..].iter().find(|call| is_in(call, &FIXTURES) || is_in(call, &TESTS))?;
    let method = calls[..invoker].iter().rfind(|call| !is_in(call, &REFLECTION))?;
    let has_parentheses = caller.starts_with("org.junit.jupiter.")
        && !calls.iter().any(|call| call.starts_with("org.apache.maven.surefire."));
    is_in(caller, &TESTS).then(|| format!("{method}{}", if has_parentheses { "()" } else { "" }))
}

const INVOKERS: [&str; 4] = [
    "org.junit.platform.commons.util.ReflectionUtils.invokeMethod",
    "org.junit.runners.model.FrameworkMethod$1.runReflectiveCall",
    "org.testng.internal.MethodInvocationHelper.invokeMethod",
    "org.testng.internal.invokers.MethodInvocationHelper.invokeMethod",
];
const TESTS: [&str; 5] = [
    "org.junit.jupiter.engine.descriptor.TestMethodTestDescriptor.invokeTestMethod",
    "org.junit.internal.runners.statements.InvokeMethod.",
    "org.testng.internal.Invoker.invokeMethod",
    "org.testng.internal.TestInvoker.invokeMethod",
    "org.testng.internal.invokers.TestInvoker.invokeMethod",
];
const FIXTURES: [&str; 5] = [
    "org.junit.internal.runners.statements.RunBefores.",
    "org.junit.internal.runners.statements.RunAfters.",
    "org.testng.internal.Invoker.invokeConfiguration",
    "org.testng.internal.ConfigInvoker.",
    "org.testng.internal.invokers.ConfigInvoker.",
];
const REFLECTION: [&str; 4] = ["java.lang.reflect.", "java.lang.invoke.", "jdk.internal.", "sun.reflect."];
