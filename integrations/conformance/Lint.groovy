/** Checks the given files with CodeNarc, and fails if it finds anything. */
import org.codenarc.ruleset.XmlFileRuleSet
import org.codenarc.source.SourceString

Thread.currentThread().contextClassLoader = getClass().classLoader
org.apache.log4j.Logger.rootLogger.level = org.apache.log4j.Level.OFF
List rules = ['basic', 'braces', 'exceptions', 'imports', 'security', 'unused'].collectMany {
    new XmlFileRuleSet("rulesets/${it}.xml").rules
}
List findings = args.collectMany { String path ->
    // Only Jenkins knows this annotation.
    SourceString source = new SourceString(new File(path).text - "@Library('baton') _")
    assert source.valid : "${path} does not compile"
    rules.collectMany { it.applyTo(source) }.collect { "${path}:${it.lineNumber}: ${it.rule.name}: ${it.message}" }
}
findings.each { println it }
System.exit(findings ? 1 : 0)
