# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

Puppet::Type.type(:baton_env).provide(:cli) do
  desc 'Runs `baton env`.'

  # Returns the names that differ, as no command shows a value.
  def variables
    env.differing
  end

  def variables=(_values)
    env.apply(restart: resource[:restart])
  end

  private

  def env
    absent, values = resource[:variables].partition { |_, value| value.nil? || value == :undef }
    plain = values.to_h.transform_values { |value| value.respond_to?(:unwrap) ? value.unwrap : value }
    BatonMesh::Env.new(resource[:name], plain, absent: absent.map(&:first), build: resource[:build])
  end
end
