# frozen_string_literal: true

Puppet::Type.newtype(:baton_member) do
  desc <<~DOC
    @summary Membership of this server in a mesh. The class `baton` declares it.
    @api private
  DOC

  newparam(:name, namevar: true) do
    desc 'Any name.'
  end

  ensurable do
    desc 'Only another server can remove a member, with `baton server remove`.'
    newvalue(:present) { provider.create }
  end

  newparam(:token) do
    desc 'Output of `baton token`.'
  end

  private

  # Puppet warns that it cannot redact a parameter. The token appears in no message.
  def set_sensitive_parameters(names) # rubocop:disable Naming/AccessorMethodName
    parameter(:token)&.sensitive = true
    super(names - [:token])
  end
end
