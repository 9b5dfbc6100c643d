# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

Puppet::Type.type(:baton_member).provide(:cli) do
  desc 'Runs `baton join`.'

  def exists?
    BatonMesh::Membership.member?
  end

  def create
    BatonMesh::Membership.join(resource[:token])
  end
end
