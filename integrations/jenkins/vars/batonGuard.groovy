/**
 * Runs a command on a server while the server is out of service. See batonGuard.txt for the options.
 */
void call(Map options) {
    List names = ['command', 'host', 'credentialsId', 'sudo', 'group', 'timeout']
    for (String name in options.keySet().toList()) {
        if (!names.contains(name)) {
            error("batonGuard has no option ${name}. Its options are ${names.join(', ')}.")
        }
    }
    // An empty build parameter must not turn a command for a server into one for the agent.
    if (!options.host && (options.containsKey('host') || options.credentialsId)) {
        error('batonGuard got no host. To run the command on the agent, omit host and credentialsId.')
    }

    // Jenkins removes the variables with an empty value, so that none is inherited from the build.
    List settings = ['BATON_SSH_KEY=', 'BATON_SSH_USER=']
    for (String name in names - 'credentialsId') {
        settings.add("BATON_${name.toUpperCase(Locale.ROOT)}=${options[name] ?: ''}")
    }
    List bindings = []
    if (options.credentialsId) {
        bindings.add(sshUserPrivateKey(
            credentialsId: options.credentialsId, keyFileVariable: 'BATON_SSH_KEY', usernameVariable: 'BATON_SSH_USER'
        ))
    }

    String server = options.host ?: 'the agent'
    int code = 0
    withEnv(settings) {
        withCredentials(bindings) {
            code = sh(label: "Maintenance of ${server}", script: libraryResource('baton-guard.sh'), returnStatus: true)
        }
    }
    if (code != 0) {
        error("The maintenance of ${server} has failed: see the messages of baton in the log (exit code ${code})")
    }
}
