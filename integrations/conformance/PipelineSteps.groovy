/** Steps of Jenkins that the library and its first example use. */
class PipelineSteps {
    File library
    Map<String, String> env = [:] + System.getenv()
    File temporary = File.createTempDir()
    Map<String, String> params = [:]
    int code = 0

    String pwd(Map options) { assert options == [tmp: true]; temporary.path }

    void writeFile(Map options) { new File((String) options.file).text = options.text }

    String readFile(String path) { new File(path).text }

    String libraryResource(String path) { new File(library, "resources/${path}").text }

    Map string(Map options) { options }

    Map sshUserPrivateKey(Map options) { options }

    void withCredentials(List bindings, Closure body) {
        withEnv(bindings.collectMany { Map binding ->
            assert binding.credentialsId == (binding.variable ? 'baton-key' : 'baton-ssh')
            binding.variable ? ["${binding.variable}=${env.KEY_IN_JENKINS}"] :
                ["${binding.keyFileVariable}=${temporary}/key", "${binding.usernameVariable}=deploy"]
        }, body)
    }

    void withEnv(List settings, Closure body) {
        Map before = [:] + env
        for (setting in settings) {
            def (String name, String value) = setting.toString().split('=', 2).toList()
            env[name] = value
        }
        body()
        env.clear()
        env.putAll(before)
    }

    /** Like Jenkins, writes the script to a file. Its first line names the shell. */
    int sh(Map options) {
        assert options.returnStatus && options.script.startsWith('#!/bin/sh\n')
        File script = new File(temporary, 'script.sh')
        script.text = options.script
        script.executable = true
        ProcessBuilder builder = new ProcessBuilder(script.path).inheritIO()
        builder.environment().clear()
        builder.environment().putAll(env)
        code = builder.start().waitFor()
    }

    void pipeline(Closure body) { body() }

    void stages(Closure body) { body() }

    void stage(String name, Closure body) { body() }

    void steps(Closure body) { body() }

    void agent(Closure settings) { }

    void options(Closure settings) { }

    void parameters(Closure settings) { }

    void post(Closure conditions) { }

    void error(String message) { throw new IllegalStateException(message) }

    void batonDeploy(Map options) { load(new File(library, 'vars/batonDeploy.groovy').text).call(options) }

    void batonGuard(Map options) { load(new File(library, 'vars/batonGuard.groovy').text).call(options) }

    /** Compiles a script that can call the methods of this object as steps. */
    Script load(String source) {
        Script script = new GroovyShell(new Binding(env: env, params: params, scm: 'repository')).parse(source)
        PipelineSteps steps = this
        script.metaClass.methodMissing = { String name, arguments -> steps.invokeMethod(name, arguments) }
        script
    }
}
