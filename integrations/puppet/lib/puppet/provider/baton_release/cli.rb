# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

Puppet::Type.type(:baton_release).provide(:cli) do
  desc 'Runs `baton deploy`.'

  def version
    BatonMesh::Release.new(resource[:group]).version || :absent
  end

  def version=(version)
    release = BatonMesh::Release.new(resource[:group], queue: resource[:queue])
    inputs = { project: resource[:project], source: resource[:source], service: resource[:service] }
    release.deploy(version, timeout: resource[:timeout], **inputs)
  end
end
