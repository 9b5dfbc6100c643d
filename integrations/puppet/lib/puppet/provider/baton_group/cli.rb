# frozen_string_literal: true

require_relative '../../../puppet_x/baton_mesh'

Puppet::Type.type(:baton_group).provide(:cli) do
  desc 'Runs `baton group`.'

  def self.instances
    BatonMesh.groups.map { |group| new(name: group['name']) }
  end

  resource_type.validproperties.each do |property|
    define_method(property) do
      value = policy.fetch(property, :absent)
      # Puppet holds the values of a boolean property as symbols.
      [true, false].include?(value) ? value.to_s.to_sym : value
    end

    define_method("#{property}=") { |value| (@changes ||= {})[property] = value }
  end

  def whole
    BatonMesh::Document.new(resource[:document], name: name, allow_removal: resource[:allow_removal])
  end

  def flush
    whole.apply if @changes.delete(:document)
    BatonMesh::Policy.set(name, @changes) if @changes.any?
    @changes = @policy = nil
  end

  private

  def policy
    @policy ||= BatonMesh.group(name).then { |group| group ? BatonMesh::Policy.of(group) : {} }
  end
end
