# frozen_string_literal: true

provides :baton_group
unified_mode true
description 'Sets the definition and the rollout policy of a group. Properties that you leave out keep their values.'

cap = proc { |value| BatonMesh::Policy.cap(value) }
duration = proc { |value| BatonMesh::Policy.duration(value) }

property :group, String, name_property: true
property :document, [Hash, String], desired_state: false
property :allow_removal, [true, false], default: false, desired_state: false
property :servers, Array
property :balancers, Array
property :port, Integer
property :second_port, Integer
property :persist, Array
property :vars, Hash
property :max_unavailable, String, coerce: cap
property :min_healthy, String, coerce: duration
property :strategy, String, equal_to: %w[rolling canary blue-green]
property :stages, Array
property :soak, String, coerce: duration
property :keep, String, coerce: duration
property :gates, Array
property :on_failure, String, equal_to: %w[rollback pause]
property :freeze_windows, Array
property :time_zone, String
property :watch, String, coerce: duration
property :error_guard, [true, false]
property :jobs, [true, false]
property :allow_half, [true, false]
property :allow_downtime, [true, false]
property :allow_unproven, [true, false]

settings = %i[
  max_unavailable min_healthy strategy stages soak keep gates on_failure freeze_windows time_zone
  watch error_guard jobs allow_half allow_downtime allow_unproven servers balancers port second_port persist vars
]

load_current_value do |desired|
  found = BatonMesh.group(desired.group)
  current_value_does_not_exist! unless found
  BatonMesh::Policy.of(found).slice(*settings).each { |setting, value| send(setting, value) }
  # Further servers, paths and vars stay, and are no difference.
  %i[servers balancers persist vars].select { |setting| desired.property_is_set?(setting) }.each do |setting|
    send(setting, desired.send(setting)) if BatonMesh::Policy.covers?(send(setting), desired.send(setting))
  end
end

action :set do
  given = settings.select { |setting| new_resource.property_is_set?(setting) }
  if new_resource.document
    raise ArgumentError, "document has all settings: move #{(given - [:vars]).join(', ')} into it" if (given - [:vars]).any?

    whole = BatonMesh::Document.new(new_resource.document, name: new_resource.group, allow_removal: new_resource.allow_removal)
    whole.difference&.then { |difference| converge_by(difference) { whole.apply } }
  end
  if given.any? || !new_resource.document
    converge_if_changed(*settings) do
      BatonMesh::Policy.set(new_resource.group, given.to_h { |setting| [setting, new_resource.send(setting)] })
    end
  end
end
