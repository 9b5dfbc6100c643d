# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

Puppet::Type.type(:baton_preparation).provide(:cli) do
  desc 'Runs `baton server prepare`.'

  def exists?
    document.prepared?
  end

  def create
    document.prepare(keep_config: resource[:keep_config])
  end

  private

  def document
    BatonMesh::Document.new(resource[:document], allow_removal: resource[:allow_removal])
  end
end
