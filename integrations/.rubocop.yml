AllCops:
  # Puppet 7 brings this version.
  TargetRubyVersion: 2.7
  NewCops: enable
  SuggestExtensions: false
Layout/LineLength:
  Max: 140
# A type, an action or a group of tests is one block.
Metrics/BlockLength:
  Enabled: false
Metrics/AbcSize:
  Max: 35
Metrics/CyclomaticComplexity:
  Max: 12
Metrics/PerceivedComplexity:
  Max: 12
