# frozen_string_literal: true

provides :baton_guard
unified_mode true
description 'Runs a command while this server is out of service.'

property :command, [String, Array], required: true
property :group, String
property :timeout, String, default: '30m'

# The default action takes no server out of service, unless an earlier run has left the command pending.
action :run_pending do
  run_command_under_guard if guard.pending?
end

action :run do
  run_command_under_guard
end

action_class do
  def guard
    BatonMesh::Guard.new(new_resource.name, Chef::Config[:file_cache_path])
  end

  def run_command_under_guard
    converge_by "run #{Array(new_resource.command).join(' ')} under baton guard" do
      guard.run(new_resource.command, group: new_resource.group, timeout: new_resource.timeout)
    end
  end
end
