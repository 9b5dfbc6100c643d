# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

Puppet::Type.type(:baton_guard).provide(:cli) do
  desc 'Runs `baton guard`.'

  def state
    guard.pending? ? :pending : :done
  end

  def run
    # A pending command and a new refresh in the same run take the server out only once.
    return if @attempted

    @attempted = true
    guard.run(resource[:command], group: resource[:group], timeout: resource[:timeout])
  end

  private

  def guard
    BatonMesh::Guard.new(resource[:name], Puppet[:statedir])
  end
end
