/**
 * Runs a step of the library.
 *
 * Usage: RunStep.groovy LIBRARY-DIRECTORY OUTPUT-FILE STEP [OPTION=VALUE …]
 * The exit code is the one that the script of the step had.
 */

PipelineSteps steps = new PipelineSteps(library: new File(args[0]))
Map options = args.drop(3).collectEntries { it.split('=', 2).toList() }
String failure = null
try {
    steps.invokeMethod(args[2], options)
} catch (IllegalStateException thrown) {
    failure = thrown.message
}
steps.temporary.deleteDir()
// The step must fail if its script does, and only then.
assert (failure != null) == (steps.code != 0)
assert failure == null || failure.endsWith(" (exit code ${steps.code})")
assert failure == null || args[2] != 'batonDeploy' || failure == "${steps.env.BATON_MESSAGE} (exit code ${steps.code})"
new File(args[1]).text = steps.env.findAll { it.key.startsWith('BATON_') }.collect { "${it.key}=${it.value}\n" }.join()
System.exit(steps.code)
