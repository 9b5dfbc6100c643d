# frozen_string_literal: true

require_relative '../puppet_x/baton_mesh'

Facter.add(:baton, timeout: 60) do
  confine kernel: 'Linux'
  confine { Facter::Core::Execution.which('baton') }

  setcode do
    fact = { 'version' => BatonMesh.execute(['--version'])[1].split[1] }
    code, output = BatonMesh.execute(%w[status -o json])
    fact['running'] = code.zero?
    next fact unless code.zero?

    status = JSON.parse(output)
    groups = status['groups'].to_h { |group| [group['name'], group.slice('service', 'version').compact] }
    fact.merge(status.slice('mesh', 'node').compact, 'voter' => status['voters'].include?(status['node']), 'groups' => groups)
  end
end
