/**
 * Runs the example pipelines with the library, and checks in which blocks their steps run. Shell scripts are only recorded.
 *
 * Usage: CheckPipelines.groovy LIBRARY-DIRECTORY JENKINSFILE-OF-THE-GUIDE JENKINSFILE-OF-THE-README
 */
class RecordedSteps extends PipelineSteps {
    List<String> blocks = []
    List<String> calls = []
    boolean approves = true
    String project

    void record(String call) { calls << (blocks + call).join(' > ') }

    void inside(String block, Closure body) {
        blocks << block
        body()
        blocks.remove(blocks.size() - 1)
    }

    void node(String label, Closure body) { inside('node', body) }

    void lock(Map options, Closure body) { inside("lock ${options.resource}", body) }

    void timeout(Map options, Closure body) { inside('timeout', body) }

    void dir(String path, Closure body) { body() }

    void parallel(Map branches) { branches.values()*.call() }

    Map checkout(String scm) { [GIT_COMMIT: 'c0ffee'] }

    void stash(Map options) { record("stash ${options.name}") }

    void unstash(String name) { record("unstash ${name}") }

    void deleteDir() { record('deleteDir') }

    void milestone(int ordinal) { record('milestone') }

    void input(Map options) {
        record('input')
        if (!approves) { error('Rejected') }
    }

    void sh(String script) { record(script) }

    int sh(Map options) {
        project = env.BATON_PROJECT
        record([options.label, env.BATON_VERSION, env.BATON_KEY, env.BATON_SSH_USER, env.BATON_COMMAND].findAll().join(', '))
        code
    }
}

Closure<List> calls = { String pipeline, Map settings = [:] ->
    RecordedSteps steps = new RecordedSteps([library: new File(args[0]), env: [KEY_IN_JENKINS: 'key']] + settings)
    try {
        steps.load(pipeline - "@Library('baton') _").run()
    } catch (IllegalStateException failure) {
        steps.calls << failure.message
    } finally {
        steps.temporary.deleteDir()
    }
    steps.calls
}

String example = new File(args[0], 'examples/Jenkinsfile').text
assert calls(example) == [
    'node > make build', 'node > stash release', 'milestone', 'timeout > input', 'lock baton-web > milestone',
] + [
    'deleteDir', 'unstash release', 'Deploy to web, c0ffee, key',
    'Maintenance of web1.example.org, deploy, systemctl restart nginx',
    'Maintenance of web2.example.org, deploy, systemctl restart nginx',
].collect { 'lock baton-web > node > timeout > ' + it }
assert calls(example, [approves: false]).takeRight(2) == ['timeout > input', 'Rejected']
assert calls(example, [code: 3]).last() ==~ /The deployment .* \(exit code 3\)/
assert calls(new File(args[1]).text) == ['node > Maintenance of web1.example.org, deploy, systemctl restart nginx']
// A workspace has the newest commit, so the way back must not name the project.
String readme = new File(args[2]).text - "@Library('baton') _"
Closure<List> deployed = { String version ->
    RecordedSteps steps = new RecordedSteps(library: new File(args[0]), env: [GIT_COMMIT: 'c0ffee', KEY_IN_JENKINS: 'key'], params: [VERSION: version])
    steps.load(readme).run()
    steps.temporary.deleteDir()
    [steps.calls, steps.project]
}
assert deployed('') == [['Deploy to web, c0ffee, key'], '.']
assert deployed('decade') == [['Deploy to web, decade, key'], null]
assert calls("batonGuard(command: 'true')") == ['Maintenance of the agent, true']
assert calls("batonGuard(command: 'true', host: '')").first().startsWith('batonGuard got no host')
assert calls("batonGuard(command: 'true', server: 'web1')").first().startsWith('batonGuard has no option server')
