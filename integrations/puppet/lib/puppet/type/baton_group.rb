# frozen_string_literal: true

require 'puppet/parameter/boolean'
require_relative '../../puppet_x/baton_mesh'

Puppet::Type.newtype(:baton_group) do
  desc <<~DOC
    @summary Definition and rollout policy of a group, as `baton group create` and `baton group set` change them.

    Declare it on one server that may manage the group. Properties that you leave out keep their values.
  DOC

  newparam(:name, namevar: true) do
    desc 'Name of the group. Setting a property creates the group.'
  end

  newproperty(:document) do
    desc 'The whole group, as a hash or as the text of `baton group show`. What it leaves out gets its default.'

    def insync?(_current)
      (@difference = provider.whole.difference).nil?
    end

    def change_to_s(*)
      @difference
    end
  end

  newparam(:allow_removal, boolean: true, parent: Puppet::Parameter::Boolean) do
    desc 'Whether `document` may take away servers, balancers, domains, ports and paths.'
  end

  {
    servers: 'Servers of the mesh that run the service. Further ones stay.',
    balancers: 'Servers of the mesh whose nginx or HAProxy sends users to the group. Further ones stay.',
    persist: 'Paths that outlast a release, such as `uploads`. Further ones stay.'
  }.each do |name, text|
    newproperty(name, array_matching: :all) do
      desc text

      def insync?(current)
        BatonMesh::Policy.covers?(current, should)
      end
    end
  end

  { port: 'Port of the service.', second_port: 'Port on which a new release starts beside the old one.' }.each do |name, text|
    newproperty(name) do
      desc text
      munge { |value| Integer(value) }
    end
  end

  newproperty(:vars) do
    desc 'Values of the placeholders in `baton.toml`. A change restarts the servers in turn. Further ones stay.'

    def insync?(current)
      BatonMesh::Policy.covers?(current, should)
    end
  end

  newproperty(:max_unavailable) do
    desc 'How many servers may be down at once: a count (`2`), a percentage (`10%`), or both (`2,10%`).'
    munge { |value| BatonMesh::Policy.cap(value) }
  end

  newproperty(:min_healthy) do
    desc 'How long a service must stay ready before it counts as available, such as `10s`.'
    munge { |value| BatonMesh::Policy.duration(value) }
  end

  newproperty(:strategy) do
    desc 'How a new release replaces the old one.'
    newvalues('rolling', 'canary', 'blue-green')
    munge { |value| String(value) }
  end

  newproperty(:stages, array_matching: :all) do
    desc 'Stages of a rollout, as growing percentages, such as `[5, 25, 100]`.'
    munge { |value| Integer(value) }
  end

  newproperty(:soak) do
    desc 'Length of the pause after each stage but the last, such as `5m`.'
    munge { |value| BatonMesh::Policy.duration(value) }
  end

  newproperty(:keep) do
    desc 'How long the previous release keeps running after a blue-green rollout, such as `1h`.'
    munge { |value| BatonMesh::Policy.duration(value) }
  end

  newproperty(:gates, array_matching: :all) do
    desc 'Gates that a release must pass after each stage but the last. `[]` removes all.'

    # By default, Puppet ignores an empty array.
    def insync?(current)
      current == should
    end
  end

  newproperty(:on_failure) do
    desc 'How a rollout reacts when a server or a gate fails.'
    newvalues('rollback', 'pause')
    munge { |value| String(value) }
  end

  newproperty(:freeze_windows, array_matching: :all) do
    desc 'Times without new releases, exactly as `baton status` shows them: `Fri 15:00..Mon 08:00`. `[]` removes all.'

    # By default, Puppet ignores an empty array.
    def insync?(current)
      current == should
    end
  end

  newproperty(:time_zone) do
    desc 'Time zone of the freeze windows, such as `Europe/Berlin`.'
  end

  newproperty(:watch) do
    desc 'How long a rollout stays open after its last server, such as `10m`. A release that fails meanwhile goes back.'
    munge { |value| BatonMesh::Policy.duration(value) }
  end

  newproperty(:error_guard) do
    desc 'Whether a release that fails clearly more requests is stopped, and failed requests raise an alarm.'
    newvalues(true, false)
  end

  newproperty(:jobs) do
    desc 'Whether the group runs the scheduled jobs of its releases.'
    newvalues(true, false)
  end

  newproperty(:allow_half) do
    desc 'Whether half of the group or more may be down at once.'
    newvalues(true, false)
  end

  newproperty(:allow_downtime) do
    desc 'Whether the only server of the group may be down.'
    newvalues(true, false)
  end

  newproperty(:allow_unproven) do
    desc 'Whether `min_healthy` may be `0s`.'
    newvalues(true, false)
  end

  validate do
    others = properties.map(&:name) - %i[document vars]
    raise ArgumentError, "document has all settings: move #{others.join(', ')} into it" if self[:document] && others.any?
  end

  autorequire(:baton_member) { ['baton'] }
  autorequire(:baton_preparation) { catalog.resources.select { |other| other.type == :baton_preparation }.map(&:title) }
end
