# frozen_string_literal: true

require_relative '../../puppet_x/baton_mesh'

Puppet::Type.newtype(:baton_guard) do
  desc <<~DOC
    @summary Command that runs on a refresh, while this server is out of service.

    The command runs under `baton guard`, so that servers take turns. If it fails or gets no permit in time, the next run tries again.
  DOC

  newparam(:name, namevar: true) do
    desc 'Name of the resource.'
  end

  newparam(:command) do
    desc 'String for `/bin/sh -e`, or array of a program and its arguments. Required. `baton status` shows it to everybody.'
  end

  newparam(:group) do
    desc 'Refuse to run the command if this server is not in this group.'
  end

  newparam(:timeout) do
    desc 'How long to wait for the permit. Keep it below the setting `runtimeout` of Puppet.'
    defaultto '30m'
    munge { |value| BatonMesh::Policy.duration(value) }
  end

  newproperty(:state) do
    desc 'Is `pending` between a refresh and the success of its command. You need not set it.'
    newvalue(:done) { provider.run }
    defaultto :done
  end

  validate { raise ArgumentError, 'command is missing' if Array(self[:command]).join.empty? }

  autorequire(:baton_member) { ['baton'] }

  def refresh
    provider.run
  end
end
