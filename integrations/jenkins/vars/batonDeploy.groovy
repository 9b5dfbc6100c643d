/**
 * Deploys a project or a directory, and waits until all servers of the group run it. See batonDeploy.txt for the options.
 *
 * Afterwards, these variables of the build contain the result: BATON_RESULT, BATON_MESSAGE, BATON_RELEASE and
 * BATON_ROLLOUT.
 */
void call(Map options) {
    Map variables = [
        remote: 'BATON_REMOTE', group: 'BATON_GROUP', directory: 'BATON_DIRECTORY', version: 'BATON_VERSION',
        service: 'BATON_SERVICE', timeout: 'BATON_TIMEOUT', wait: 'BATON_WAIT', program: 'BATON_PROGRAM',
        sha256: 'BATON_SHA256', project: 'BATON_PROJECT', approval: 'BATON_APPROVAL', queue: 'BATON_QUEUE',
    ]
    String output = "${pwd(tmp: true)}/baton-${options.group}.env"
    List settings = ["BATON_OUTPUT=${output}"]
    for (String name in options.keySet().toList()) {
        if (name != 'credentialsId' && !variables.containsKey(name)) {
            error("batonDeploy has no option ${name}. Its options are credentialsId, ${variables.keySet().join(', ')}.")
        }
        if (name != 'credentialsId' && options[name] != null) {
            settings.add("${variables[name]}=${options[name]}")
        }
    }

    writeFile(file: output, text: '')
    int code = 0
    withCredentials([string(credentialsId: options.credentialsId ?: 'baton-key', variable: 'BATON_KEY')]) {
        withEnv(settings) {
            String script = libraryResource('baton-deploy.sh')
            code = sh(label: "Deploy to ${options.group}", script: script, returnStatus: true)
        }
    }

    Map results = [:]
    for (String line in readFile(output).readLines()) {
        int equals = line.indexOf('=')
        results.put(line.substring(0, equals), line.substring(equals + 1))
    }
    // The sandbox of Jenkins allows no computed name here.
    env.BATON_RELEASE = results.BATON_RELEASE ?: ''
    env.BATON_ROLLOUT = results.BATON_ROLLOUT ?: ''
    env.BATON_RESULT = results.BATON_RESULT ?: 'error'
    env.BATON_MESSAGE = results.BATON_MESSAGE ?: "The deployment to ${options.group} ended without a result"
    if (code != 0) {
        error("${env.BATON_MESSAGE} (exit code ${code})")
    }
}
