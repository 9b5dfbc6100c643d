# frozen_string_literal: true

provides :baton_release
unified_mode true
description 'Deploys a version to a group, and waits for the end of the rollout.'

property :group, String, name_property: true
property :version, String, required: true
property :project, String, desired_state: false
property :source, String, desired_state: false
property :service, String, desired_state: false
property :timeout, String, default: '30m', desired_state: false
property :queue, [true, false], default: false, desired_state: false

load_current_value do |desired|
  running = BatonMesh::Release.new(desired.group).version
  current_value_does_not_exist! unless running
  version running
end

action :deploy do
  converge_if_changed :version do
    release = BatonMesh::Release.new(new_resource.group, queue: new_resource.queue)
    release.deploy(new_resource.version,
                   project: new_resource.project, source: new_resource.source, service: new_resource.service, timeout: new_resource.timeout)
  end
end
