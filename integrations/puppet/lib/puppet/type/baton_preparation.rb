# frozen_string_literal: true

require 'puppet/parameter/boolean'

Puppet::Type.newtype(:baton_preparation) do
  desc <<~DOC
    @summary Packages and files that this server needs for its part in a group. The class `baton` declares it.
    @api private
  DOC

  newparam(:name, namevar: true) do
    desc 'Any name.'
  end

  ensurable do
    desc 'A server loses its part by a document without it.'
    newvalue(:present) { provider.create }
  end

  newparam(:document) do
    desc 'The whole group, as a hash or as the text of `baton group show`.'
  end

  newparam(:allow_removal, boolean: true, parent: Puppet::Parameter::Boolean) do
    desc 'Whether the document may close a domain or a port here.'
  end

  newparam(:keep_config, boolean: true, parent: Puppet::Parameter::Boolean) do
    desc 'Whether Puppet writes `node.toml`.'
  end

  autorequire(:baton_member) { ['baton'] }
end
