# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

# @summary Returns a configuration of baton as TOML.
# @api private
Puppet::Functions.create_function(:'baton::to_toml') do
  # @param config Keys and tables of node.toml.
  # @return [String] Content of the file.
  dispatch :to_toml do
    param 'Hash', :config
  end

  def to_toml(config)
    BatonMesh::Config.to_toml(config)
  end
end
