# frozen_string_literal: true

require 'puppet/parameter/boolean'
require_relative '../../puppet_x/baton_mesh'

Puppet::Type.newtype(:baton_env) do
  desc <<~DOC
    @summary Variables and secrets of a group, as `baton env` changes them.

    Declare it on one server that can read the present values and may set them, such as the one that founded the mesh.
  DOC

  newparam(:name, namevar: true) do
    desc 'Name of the group.'
  end

  newproperty(:variables) do
    desc 'Value of each variable, plain or `Sensitive`. `undef` removes one. Other variables stay.'
    validate { |value| raise ArgumentError, 'variables is a hash of names and values' unless value.is_a?(Hash) }

    def insync?(differing)
      differing.empty?
    end

    def is_to_s(differing) # rubocop:disable Naming/PredicateName
      "other values of #{differing.join(', ')}"
    end

    def should_to_s(_values)
      '[redacted]'
    end

    # The report would have the values otherwise.
    def sensitive
      true
    end
  end

  newparam(:build, boolean: true, parent: Puppet::Parameter::Boolean) do
    desc 'Whether builds get these variables, too. By default, each one stays as it is.'
  end

  newparam(:restart, boolean: true, parent: Puppet::Parameter::Boolean) do
    desc 'Whether a change restarts the servers in turn. Otherwise the next deployment brings it.'
    defaultto true
  end

  autorequire(:baton_member) { ['baton'] }
  autorequire(:baton_group) { [self[:name]] }
  autobefore(:baton_release) { [self[:name]] }
end
