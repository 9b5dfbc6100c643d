# frozen_string_literal: true

require 'puppet/parameter/boolean'
require_relative '../../puppet_x/baton_mesh'

Puppet::Type.newtype(:baton_release) do
  desc <<~DOC
    @summary Release that a group runs, as `baton deploy` installs it.

    Declare it on one server that may manage the group. The resource waits for the end of the rollout, and fails if the rollout fails.
  DOC

  newparam(:group, namevar: true) do
    desc 'Group to deploy to.'
  end

  newproperty(:version) do
    desc 'Version that the group must run. Required. Other files need another version.'
    validate { |value| raise ArgumentError, 'version must be a string: put it in quotes' unless value.is_a?(String) }
  end

  newparam(:project) do
    desc 'Checkout on this server, or repository such as `github:acme/shop@v42`. Its `[build]` runs if the version is new to the mesh.'
  end

  newparam(:source) do
    desc 'Like `project`, but the files of a directory are released as they are.'
  end

  newparam(:service) do
    desc 'Service that the release is for, instead of the one in `baton.toml`.'
  end

  newparam(:timeout) do
    desc 'How long to wait. The rollout continues after this time, and the next run waits again.'
    defaultto '30m'
    munge { |value| BatonMesh::Policy.duration(value) }
  end

  newparam(:queue, boolean: true, parent: Puppet::Parameter::Boolean) do
    desc 'Whether to wait for other deployments of the group, instead of failing.'
  end

  validate { raise ArgumentError, 'version is missing' unless self[:version] }

  autorequire(:baton_member) { ['baton'] }
  autorequire(:baton_group) { [self[:group]] }
  autorequire(:file) { [self[:project], self[:source]].compact }
end
