"""Operations for routine maintenance: stopping machines, and finishing an upgrade."""
