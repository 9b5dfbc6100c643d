# frozen_string_literal: true

provides :baton_env
unified_mode true
description 'Sets variables and secrets of a group. A value of nil removes one, and other variables stay.'

property :group, String, name_property: true
property :variables, Hash, required: true, sensitive: true
property :build, [true, false]
property :restart, [true, false], default: true

action :set do
  absent, values = new_resource.variables.partition { |_, value| value.nil? }
  env = BatonMesh::Env.new(new_resource.group, values.to_h, absent: absent.map { |name, _| name.to_s }, build: new_resource.build)
  differing = env.differing
  converge_by("change #{differing.join(', ')}") { env.apply(restart: new_resource.restart) } if differing.any?
end
